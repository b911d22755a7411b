package broker

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/nats/streams"
)

func TestUnfit_NamesEveryFieldAndNothingElse(t *testing.T) {
	t.Parallel()
	fit := streams.WorkerConsumer(streams.Owner{}, "worker", nil, 0)
	if got := streams.Unfit(fit); len(got) != 0 {
		t.Errorf("the worker's own consumer is unfit: %v", got)
	}
	wrong := streams.Unfit(jetstream.ConsumerConfig{
		AckPolicy: jetstream.AckAllPolicy, DeliverPolicy: jetstream.DeliverNewPolicy,
		ReplayPolicy: jetstream.ReplayOriginalPolicy, MaxDeliver: 5, BackOff: []time.Duration{time.Second}, DeliverSubject: "x",
		HeadersOnly: true, PriorityGroups: []string{"g"}, MaxRequestExpires: time.Millisecond,
	})
	if len(wrong) != 9 {
		t.Errorf("%d fields named, want 9: %v", len(wrong), wrong)
	}
}
