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

func TestReadUntil_IgnoresAFullStreamUntilItHasCaughtUp(t *testing.T) {
	t.Parallel()
	list := New([]jetstream.StreamConfig{{Name: "JOBS", Subjects: []string{"jobs.>"}}, {Name: "BULK", Subjects: []string{"bulk.>"}}})
	list[0].CatchUp()
	list[1].Full.Store(true)
	list[1].Begin() // a full stream's pipeline restarts often
	if got := ReadUntil(list); got != CaughtUp {
		t.Errorf("ReadUntil = %d beside a full stream, want CaughtUp", got)
	}
	list[1].CatchUp()
	list[1].Progress.Found(7, 1)
	if got := ReadUntil(list); got != 7 {
		t.Errorf("ReadUntil = %d during the stream's next backlog, want 7", got)
	}
}
