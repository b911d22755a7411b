// Package tracing has the spans of outbox and inbox, and how a message carries its trace.
package tracing

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/nats-io/nats.go"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/propagation"
	semconv "go.opentelemetry.io/otel/semconv/v1.43.0"
	"go.opentelemetry.io/otel/trace"

	"github.com/jetboxhq/jetbox/internal/job/enqueue"
)

// Tracer returns nil where no traces are wanted.
func Tracer(p trace.TracerProvider, half string) trace.Tracer {
	if p == nil {
		return nil
	}
	return p.Tracer("github.com/jetboxhq/jetbox/" + half)
}

// Of returns the context in a message's header traceparent. It is not valid if there is none.
func Of(headers map[string][]string) trace.SpanContext {
	return trace.SpanContextFromContext(propagation.TraceContext{}.Extract(context.Background(), carrier{headers}))
}

// Inject makes the span in ctx, if there is one, the parent of what gets headers.
func Inject(ctx context.Context, headers map[string][]string) {
	propagation.TraceContext{}.Inject(ctx, carrier{headers})
}

// A message that is enqueued continues the trace of its context.
func init() { enqueue.Trace = continued }

// continued returns headers with the trace of ctx, unless they have a traceparent.
func continued(ctx context.Context, headers map[string]string) map[string]string {
	if _, has := headers["traceparent"]; has || !trace.SpanContextFromContext(ctx).IsValid() {
		return headers
	}
	all := make(map[string]string, len(headers)+2)
	maps.Copy(all, headers)
	propagation.TraceContext{}.Inject(ctx, propagation.MapCarrier(all))
	return all
}

// Start begins the span of a step at a time that may have passed.
func (s Step) Start(ctx context.Context, t trace.Tracer, destination string, at time.Time, more ...trace.SpanStartOption) (context.Context, trace.Span) {
	about := trace.WithAttributes(semconv.MessagingSystemKey.String("nats"),
		semconv.MessagingOperationName(s.name), s.kin, semconv.MessagingDestinationName(destination))
	return t.Start(ctx, s.name+" "+destination, append(more, about, trace.WithSpanKind(s.kind), trace.WithTimestamp(at))...)
}

type carrier struct{ nats.Header }

func (c carrier) Keys() []string { return slices.Collect(maps.Keys(c.Header)) }

// The names of all spans and attributes follow OpenTelemetry's conventions for messaging; our own begin with jetbox.

// Step is a part of a message's way. Its span is called after it and the subject, such as "publish jobs.email".
type Step struct {
	name string
	kind trace.SpanKind
	kin  attribute.KeyValue
}

var (
	// Publish is from the INSERT until the stream has the message: the time in the outbox.
	Publish = Step{"publish", trace.SpanKindProducer, semconv.MessagingOperationTypeSend}
	// PublishBatch is one batch of the relay. Its destination is the stream.
	PublishBatch = Step{"publish", trace.SpanKindClient, semconv.MessagingOperationTypeSend}
	// Receive is from there until a worker calls the handler: the time in the stream.
	Receive = Step{"receive", trace.SpanKindClient, semconv.MessagingOperationTypeReceive}
	// Process is one delivery, from the call of the handler until its effects are committed.
	Process = Step{"process", trace.SpanKindConsumer, semconv.MessagingOperationTypeProcess}
)

// MessageID is the ID that the inbox, the logs and the dashboard show.
func MessageID(id uuid.UUID) attribute.KeyValue { return semconv.MessagingMessageID(id.String()) }

// Messages is how many are in a batch.
func Messages(n int) attribute.KeyValue { return semconv.MessagingBatchMessageCount(n) }

// Consumer is the durable consumer.
func Consumer(name string) attribute.KeyValue { return semconv.MessagingConsumerGroupName(name) }

// Attempt is 1 for the first.
func Attempt(n int) attribute.KeyValue { return attribute.Int("jetbox.attempt", n) }

// Outcome is how a delivery ended, in the words of the metric inbox_processed_messages_total.
func Outcome(outcome string) attribute.KeyValue { return attribute.String("jetbox.outcome", outcome) }
