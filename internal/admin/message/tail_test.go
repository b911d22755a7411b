package message_test

import (
	"context"
	"strings"
	"testing"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/admin/message"
	"github.com/jetboxhq/jetbox/internal/admin/operator"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func tail(t *testing.T, db *pgxpool.Pool, subject string) *message.Tail {
	t.Helper()
	conn, err := pgx.ConnectConfig(t.Context(), db.Config().ConnConfig)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	f, err := message.NewTail(t.Context(), conn, subject)
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func next(t *testing.T, f *message.Tail) (what string, list []message.Passing) {
	t.Helper()
	list, err := f.Next(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range list {
		what += p.What + " "
	}
	return strings.TrimSpace(what), list
}

const publishAllSQL = `
WITH s AS (INSERT INTO jetbox.relay_stream VALUES ('JOBS', '') ON CONFLICT DO NOTHING)
INSERT INTO jetbox.relay_batch (stream, seq, epoch, snap, n, first_id, last_id)
SELECT 'JOBS', (SELECT count(*) + 1 FROM jetbox.relay_batch), 1, pg_current_snapshot(), count(*), min(id), max(id) FROM jetbox.outbox`

func TestTail_TellsEachStepOnce(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	testenv.Exec(t, db, processSQL, enqueue(t, db))
	f := tail(t, db, "jobs.*")
	done, dead := enqueue(t, db), enqueue(t, db)
	testenv.Exec(t, db, `INSERT INTO jetbox.outbox (subject, payload) VALUES ('other.a', '1')`)
	testenv.Exec(t, db, publishAllSQL)
	if what, _ := next(t, f); what != "sent sent sent" { // includes the first message, which has only now been published
		t.Errorf("Next = %s, want what is sent on jobs.*", what)
	}
	testenv.Exec(t, db, processSQL, done)
	testenv.Exec(t, db, burySQL, dead, "worker")
	what, list := next(t, f)
	if what != "done dead" || *list[0].ID != done || list[0].Text != `{"b": 2}` || list[1].Text != "order 17 is broken" {
		t.Errorf("Next = %s %+v, want the result and the reason", what, list)
	}
	if what, _ := next(t, f); what != "" {
		t.Errorf("Next = %s, want nothing twice", what)
	}
}

// A row from a slow transaction becomes visible after rows with later timestamps.
func TestTail_MissesNoLateCommit(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	f := tail(t, db, "")
	late, soon := uuid.New(), enqueue(t, db)
	tx, err := db.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := tx.Exec(t.Context(), processSQL, late); err != nil {
		t.Fatal(err)
	}
	testenv.Exec(t, db, processSQL, soon)
	if _, list := next(t, f); len(list) != 1 || *list[0].ID != soon {
		t.Errorf("Next = %+v, want the one that is committed", list)
	}
	if err := tx.Commit(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, list := next(t, f); len(list) != 1 || *list[0].ID != late {
		t.Errorf("Next = %+v, want the late one", list)
	}
}

func TestTail_SaysWhenItSkips(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	f := tail(t, db, "none.at.all")
	testenv.Exec(t, db, `INSERT INTO jetbox.inbox (message_id, consumer, day, subject)
		SELECT jetbox.uuidv7(), 'worker', (now() AT TIME ZONE 'UTC')::date, 'jobs.a' FROM generate_series(1, 3000)`)
	if what, _ := next(t, f); what != message.Skipped {
		t.Errorf("Next = %s, want %s", what, message.Skipped)
	}
	if what, _ := next(t, f); what != "" {
		t.Errorf("Next = %s, want nothing more", what)
	}
}

func TestTail_TellsWhatWasCancelledFromWhatIsDone(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	f := tail(t, db, "")
	id := enqueue(t, db)
	if err := operator.Cancel(t.Context(), db, "ada", id, "worker"); err != nil {
		t.Fatal(err)
	}
	if what, _ := next(t, f); what != message.Cancelled {
		t.Errorf("Next = %s, want %s", what, message.Cancelled)
	}
}

// The relay holds these messages back until their wait has elapsed, so they must not be reported as published.
func TestTail_SurvivesMoreHeldMessagesThanItShows(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	f := tail(t, db, "")
	testenv.Exec(t, db, `INSERT INTO jetbox.outbox (subject, payload, unique_key, wait)
		SELECT 'jobs.a', '1', n::text, '1 hour' FROM generate_series(1, 10000) n`)
	testenv.Exec(t, db, publishAllSQL)
	if what, _ := next(t, f); what != message.Skipped {
		t.Errorf("Next = %s, want %s", what, message.Skipped)
	}
}
