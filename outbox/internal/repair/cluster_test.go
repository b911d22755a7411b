package repair

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
)

// For a few milliseconds after it starts, a NATS server may wrongly report that a consumer has no pending messages. Such
// a reply names no cluster.
func TestSettled_BelievesNoServerThatIsStarting(t *testing.T) {
	t.Parallel()
	nc := testenv.Dial(t, testenv.Cluster(t)[0].ClientURL())
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	s, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "JOBS", Subjects: []string{"jobs.>"}, Replicas: 3})
	if err != nil {
		t.Fatal(err)
	}
	// The server may not know the new stream's leader yet.
	if _, err := js.Publish(t.Context(), "jobs.a", nil, jetstream.WithRetryAttempts(20)); err != nil {
		t.Fatal(err)
	}
	if _, err := s.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "worker", AckPolicy: jetstream.AckExplicitPolicy}); err != nil {
		t.Fatal(err)
	}
	worker := confirmed{Stream: "JOBS", Name: "worker"}
	if got, err := (&Comparison{JS: js}).settled(t.Context(), worker); err != nil || got.upTo != 0 {
		t.Errorf("settled up to %d, %v, want 0", got.upTo, err)
	}
	_, err = nc.Subscribe("starting.>", func(m *nats.Msg) {
		to := "$JS.API." + strings.TrimPrefix(m.Subject, "starting.")
		answer, err := nc.Request(to, m.Data, 5*time.Second)
		if err != nil {
			return // send no reply, so that the request times out
		}
		var info map[string]any
		if json.Unmarshal(answer.Data, &info) == nil && strings.Contains(to, ".CONSUMER.INFO.") {
			delete(info, "cluster")
			info["num_pending"] = 0
			answer.Data, _ = json.Marshal(info)
		}
		_ = m.Respond(answer.Data)
	})
	if err != nil {
		t.Fatal(err)
	}
	through, err := jetstream.NewWithAPIPrefix(nc, "starting")
	if err != nil {
		t.Fatal(err)
	}
	if got, err := (&Comparison{JS: through}).settled(t.Context(), worker); !errors.Is(err, streams.ErrNoLeader) {
		t.Errorf("settled up to %d, %v, want no answer", got.upTo, err)
	}
}
