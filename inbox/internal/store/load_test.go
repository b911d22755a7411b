package store

import (
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
)

// emptyMsg is a message that has only a subject.
type emptyMsg struct {
	jetstream.Msg
	subject string
}

func (m emptyMsg) Subject() string    { return m.subject }
func (emptyMsg) Headers() nats.Header { return nil }

func TestLoad_TellsACancellationFromAnOperatorsPause(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	testenv.Exec(t, db, `SELECT jetbox.set_subject_pause('jobs.a', '', '', '^jobs[.]a$', '1 hour', 'ada'),
		jetbox.set_subject_pause('jobs.b', '', 'a cancellation', '^jobs[.]b$', '1 hour', 'ada')`)
	for subject, want := range map[string]delivery.History{
		"jobs.a": {State: delivery.OnHold}, "jobs.b": {State: delivery.OnHold, BeingCancelled: true}, "jobs.c": {State: delivery.New},
	} {
		d := delivery.From(emptyMsg{subject: subject}, &jetstream.MsgMetadata{})
		d.Handler = &delivery.Handler{Gate: verdict.NewGate(nil)}
		var b pgx.Batch
		Store{Consumer: "worker", Worker: &Worker{Stream: "JOBS"}}.Load(&b, []*delivery.Delivery{d})
		if err := db.SendBatch(t.Context(), &b).Close(); err != nil {
			t.Fatal(err)
		}
		if d.State != want.State || d.BeingCancelled != want.BeingCancelled {
			t.Errorf("the history of a message on %s is %+v, want %+v", subject, d.History, want)
		}
	}
}

func TestDelivery_CountsACrashOnlyIfItWasAlreadyASuspect(t *testing.T) {
	t.Parallel()
	for kind, want := range map[deadletter.Kind]struct {
		attempt       int
		suspect, last bool
	}{deadletter.Suspected: {1, true, false}, deadletter.Crashed: {2, true, true}, deadletter.Failed: {2, false, true}} {
		d := delivery.Delivery{Arrival: delivery.Arrival{AfterCrash: true}, Handler: &delivery.Handler{Limits: delivery.Limits{MaxAttempts: 1}}}
		(&facts{LastKind: kind, LastAttempt: 1, LastError: deadletter.Unfinished}).addTo(&d)
		if d.Attempt != want.attempt || d.IsSuspect() != want.suspect || d.HadLastAttempt() != want.last {
			t.Errorf("after %q: attempt %d, IsSuspect = %t, HadLastAttempt = %t, want %+v", kind, d.Attempt, d.IsSuspect(), d.HadLastAttempt(), want)
		}
	}
}
