package publish

import (
	"testing"

	"github.com/nats-io/nats.go"
	"go.opentelemetry.io/otel/trace/noop"

	"github.com/jetboxhq/jetbox/internal/job/enqueue"
	"github.com/jetboxhq/jetbox/outbox/internal/records"
)

// This test is not parallel, because other tests would add to the allocation count.
func TestTraces_CostAMessageWithoutTraceparentNoAllocation(t *testing.T) {
	headers := map[string]string{"Tenant": "a"}
	p := &Publisher{cfg: Config{Tracer: noop.NewTracerProvider().Tracer("")}}
	b := &records.Batch{From: []*records.Row{{}, {Headers: []byte(`{"Tenant":"a"}`)}}, Msgs: []*nats.Msg{{}, {Header: nats.Header{"Tenant": {"a"}}}}}
	for name, step := range map[string]func(){
		"enqueue": func() { headers = enqueue.Trace(t.Context(), headers) },
		"publish": func() { p.sampleStored(b, 2); p.trace(b, b.Stored) },
	} {
		if n := testing.AllocsPerRun(100, step); n != 0 {
			t.Errorf("%s: %v allocations, want none", name, n)
		}
	}
}
