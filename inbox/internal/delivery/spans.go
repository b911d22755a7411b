package delivery

import (
	"context"
	"time"

	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"

	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/job/tracing"
)

// Traced returns the context for a call that handles ds. For a single-message handler, the context carries the
// message's trace.
func Traced(ctx context.Context, ds []*Delivery) context.Context {
	for _, d := range ds {
		if own := d.begin(ctx); !d.Handler.TakesBatches {
			return own
		}
	}
	return ctx
}

// begin returns ctx with the trace and the baggage of d. If the trace is sampled, it starts a span that ends when d is settled.
func (d *Delivery) begin(ctx context.Context) context.Context {
	ctx = tracing.Extract(ctx, d.Env.Headers)
	if d.span != nil {
		return trace.ContextWithSpan(ctx, d.span)
	}
	t := tracing.Of(d.Env.Headers)
	if !t.IsValid() {
		return ctx
	}
	ctx = trace.ContextWithRemoteSpanContext(ctx, t)
	if !t.IsSampled() || d.Handler == nil || d.Handler.tracer == nil {
		return ctx
	}
	now, subject := time.Now(), d.Subject()
	about := trace.WithAttributes(tracing.MessageID(d.Env.ID), tracing.Consumer(d.Meta.Consumer), tracing.Attempt(d.Attempt))
	if !d.Redelivered() && !d.IsRetry {
		_, wait := tracing.Receive.Start(ctx, d.Handler.tracer, subject, d.Meta.Timestamp, about)
		wait.End(trace.WithTimestamp(now))
	}
	ctx, d.span = tracing.Process.Start(ctx, d.Handler.tracer, subject, now, about)
	return ctx
}

// EndSpan records the outcome of d and ends its span. A dead letter gets a span even if its handler was not called.
func (d *Delivery) EndSpan(ctx context.Context, outcome string) {
	if outcome == OutcomeDead {
		d.begin(ctx)
	}
	if d.span == nil {
		return
	}
	if outcome == OutcomeDead || outcome == OutcomeRetry {
		d.span.SetStatus(codes.Error, verdict.Line(d.Failure.Error(), MaxReason))
	}
	d.span.SetAttributes(tracing.Outcome(outcome))
	d.span.End()
}
