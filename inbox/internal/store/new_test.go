package store

import (
	"testing"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/internal/job/wire"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

const (
	jobSQL      = `current_setting('test.id')`
	tookOverSQL = `INSERT INTO jetbox.consumer (stream, name, queue, took_over_at) VALUES ('JOBS', 'worker', true, now())`
)

// harmless lists changes after which the job is still new, and notable those after which it needs the full check.
var (
	harmless = []string{
		`SELECT`,
		tookOverSQL,
		`INSERT INTO jetbox.subject (pattern, ordered) VALUES ('jobs.b', true)`,
		`SELECT jetbox.set_subject_pause('jobs.b', '', '', '^jobs[.]b$', '1 hour', 'ada')`,
	}
	notable = []string{
		tookOverSQL + `, ('JOBS', 'other', true, now())`,
		`INSERT INTO jetbox.subject (pattern, ordered) VALUES ('jobs.a', true)`,
		`INSERT INTO jetbox.subject (pattern, at_once) VALUES ('*.a', 1)`,
		`INSERT INTO jetbox.subject (pattern, at_once) VALUES ('jobs.>', 1)`,
		`SELECT jetbox.set_subject_pause('jobs.*', '', '', '^jobs[.][^.]+$', '1 hour', 'ada')`,
		`SELECT jetbox.claim('worker', ` + jobSQL + `, 'jobs.a')`,
		`SELECT jetbox.fail('worker', ` + jobSQL + `, 'jobs.a', 'no', '', '{}')`,
		`SELECT jetbox.fail('worker', ` + jobSQL + `, 'jobs.a', 'no', '', '{}', 1)`,
		`INSERT INTO jetbox.awaited (message_id, consumer, subject, attempt, until, early) VALUES (` + jobSQL + `::uuid, '', '', 1, now(), true)`,
		`INSERT INTO jetbox.kept_cursor (message_id, consumer, cursor) VALUES (` + jobSQL + `::uuid, 'worker', 'page 2')`,
		`INSERT INTO jetbox.correction (message_id, body, content_type) VALUES (` + jobSQL + `::uuid, '{}', '')`,
	}
)

// checkAfter runs sql for a new job, and returns what LoadIfNew and LoadAhead say about it. It leaves db unchanged.
func checkAfter(t *testing.T, db *pgxpool.Pool, sql string) (isNew, isNewAhead bool) {
	t.Helper()
	id, s := uuid.Must(uuid.NewV7()).String(), Store{Consumer: "worker", Worker: &Worker{Stream: "JOBS"}}
	d := delivery.Local(&nats.Msg{Subject: "jobs.a", Header: nats.Header{wire.MessageIDHeader: {id}}}, "worker")
	if d.Handler = (&delivery.Handler{}); !MayBeNew([]*delivery.Delivery{d}) {
		t.Fatal("MayBeNew has returned false")
	}
	var b pgx.Batch
	b.Queue(`BEGIN ISOLATION LEVEL READ COMMITTED`)
	b.Queue(`SELECT set_config('test.id', $1, true)`, id)
	b.Queue(sql)
	ahead, result := d.Blank(), s.LoadIfNew(&b, d)
	s.LoadAhead(&b, []*delivery.Delivery{ahead})
	b.Queue(`ROLLBACK`)
	if err := db.SendBatch(t.Context(), &b).Close(); err != nil {
		t.Fatalf("%s: %v", sql, err)
	}
	return *result, ahead.State == delivery.New && !ahead.Shared
}

func TestLoad_FindsAJobNewOnlyIfPostgresKnowsNothingAboutIt(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	testenv.Exec(t, db, `INSERT INTO jetbox.relay_stream (name, takes, queue) VALUES ('JOBS', '^jobs', true)`)
	for want, changes := range map[bool][]string{true: harmless, false: notable} {
		for _, sql := range changes {
			if isNew, isNewAhead := checkAfter(t, db, sql); isNew != want || isNewAhead != want {
				t.Errorf("after %s, the job is new: %t, and in a check ahead: %t; want %t", sql, isNew, isNewAhead, want)
			}
		}
	}
}
