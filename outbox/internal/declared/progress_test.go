package declared

import (
	"testing"

	"github.com/nats-io/nats.go/jetstream"
)

func TestReadUntil_HoldsUniqueMessagesUntilANewLeaderHasReadTheOutbox(t *testing.T) {
	t.Parallel()
	list := New([]jetstream.StreamConfig{{Name: "JOBS", Subjects: []string{"jobs.>"}}})
	if got := ReadUntil(list); got != NothingYet {
		t.Errorf("ReadUntil = %d before the first read, want NothingYet", got)
	}
	list[0].CatchUp()
	if got := ReadUntil(list); got != CaughtUp {
		t.Errorf("ReadUntil = %d after catching up, want CaughtUp", got)
	}
}
