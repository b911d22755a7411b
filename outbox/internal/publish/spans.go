package publish

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"

	"github.com/jetboxhq/jetbox/internal/job/tracing"
	"github.com/jetboxhq/jetbox/outbox/internal/records"
)

// sampleStored examines the first n unpublished messages of b, which NATS has just stored, and records those that
// belong to a sampled trace.
func (p *Publisher) sampleStored(b *records.Batch, n int) {
	if p.cfg.Tracer == nil {
		return
	}
	for i, r := range b.From[:n] {
		if r.Headers != nil {
			sample(b, r, b.Msgs[i].Header, nil)
		}
	}
}

func sample(b *records.Batch, r *records.Row, headers nats.Header, reason error) {
	if t := tracing.Of(headers); t.IsSampled() {
		b.Sampled = append(b.Sampled, records.Sampled{Row: r, Trace: t, Reason: reason})
	}
}

// trace creates spans for the sampled messages of b, whose publishing began at start. Each message gets a span in its
// own trace, and the batch gets a span that links to them.
func (p *Publisher) trace(b *records.Batch, start time.Time) {
	if p.cfg.Tracer == nil || len(b.Sampled) == 0 {
		return
	}
	links := make([]trace.Link, len(b.Sampled))
	for i, m := range b.Sampled {
		links[i].SpanContext = m.Trace
	}
	_, span := tracing.PublishBatch.Start(context.Background(), p.cfg.Tracer, p.cfg.Stream.Config.Name, start,
		trace.WithLinks(links...), trace.WithAttributes(tracing.Messages(len(b.Rows))))
	span.End(trace.WithTimestamp(b.Stored))
	for _, m := range b.Sampled {
		_, one := tracing.Publish.Start(trace.ContextWithRemoteSpanContext(context.Background(), m.Trace), p.cfg.Tracer, m.Subject, m.Since(start),
			trace.WithLinks(trace.Link{SpanContext: span.SpanContext()}), trace.WithAttributes(tracing.MessageID(m.MessageID)))
		if m.Reason != nil {
			one.SetStatus(codes.Error, m.Reason.Error())
		}
		one.End(trace.WithTimestamp(b.Stored))
	}
}
