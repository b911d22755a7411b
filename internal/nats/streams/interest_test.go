package streams

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// Such a stream would acknowledge each message and drop it.
func TestInterest_TakesNothingWhenTheLastConsumerHasGone(t *testing.T) {
	t.Parallel()
	nc, err := nats.Connect(testenv.NATSURL(t))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	name := testenv.Subject(t)
	s, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: name, Subjects: []string{name}, Retention: jetstream.InterestPolicy})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "last", AckPolicy: jetstream.AckExplicitPolicy}); err != nil {
		t.Fatal(err)
	}
	i := NewInterest(s)
	if taken, err := i.Takes(name); !taken || err != nil {
		t.Error("a consumer of all subjects does not take one")
	}
	if err := s.DeleteConsumer(t.Context(), "last"); err != nil {
		t.Fatal(err)
	}
	i.asked = time.Now().Add(-interestAge)
	if taken, err := i.Takes(name); taken || err != nil {
		t.Error("a stream without a consumer takes a subject")
	}
}
