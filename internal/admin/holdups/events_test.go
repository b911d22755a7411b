package holdups_test

import (
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
)

func TestFind_NamesTheStoppedConsumerOfEventsThatAnotherOneHasProcessed(t *testing.T) {
	t.Parallel()
	l := &lab{t: t, db: testenv.Database(t), broker: testenv.OwnNATS(t), stream: streams.Default()}
	l.stream.Retention = jetstream.LimitsPolicy
	l.relay()
	l.worker(free)
	l.polling()
	_, err := l.jetStream().CreateConsumer(t.Context(), "JOBS", jetstream.ConsumerConfig{Durable: "stopped"})
	l.must(err)
	l.enqueue("jobs.a", 3)
	testenv.Eventually(t, "only the stopped consumer to be reported", func() bool {
		got := l.holdups()
		return len(got) == 1 && got[0].Check == holdups.NoWorker && got[0].Consumer == "stopped" && got[0].Messages == 3
	})
}
