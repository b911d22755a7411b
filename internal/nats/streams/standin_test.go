package streams

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestStandIn_EndsOnceItIsOldAndEmpty(t *testing.T) {
	t.Parallel()
	js, err := jetstream.New(testenv.NATS(t))
	if err != nil {
		t.Fatal(err)
	}
	want := Default()
	want.Name = testenv.Subject(t)
	want.Subjects = []string{want.Name + ".>"}
	if err := StandIn(t.Context(), js, want); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = js.DeleteStream(t.Context(), want.Name) })
	ends := func(when string, want bool, name string) {
		t.Helper()
		if ended, err := EndStandIn(t.Context(), js, name); err != nil || ended != want {
			t.Errorf("%s: ended is %v, %v, want %v", when, ended, err, want)
		}
	}
	ends("a new one", false, want.Name)
	if _, err := js.Publish(t.Context(), want.Name+".x", nil); err != nil {
		t.Fatal(err)
	}
	s, err := js.Stream(t.Context(), want.Name)
	if err != nil {
		t.Fatal(err)
	}
	old := noted(s.CachedInfo().Config, standIn, time.Now().Add(-StandInFor).Format(time.RFC3339))
	if s, err = js.UpdateStream(t.Context(), old); err != nil {
		t.Fatal(err)
	}
	ends("an old one with a message", false, want.Name)
	if err := s.Purge(t.Context()); err != nil {
		t.Fatal(err)
	}
	ends("an old and empty one", true, want.Name)
	if err := Ensure(t.Context(), js, []jetstream.StreamConfig{want}, false); err != nil {
		t.Fatal(err)
	}
	ends("a stream on disk", false, want.Name)
}
