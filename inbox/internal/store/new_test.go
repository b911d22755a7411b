package store

import (
	"testing"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/internal/job/wire"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestLoadIfNew_ReturnsFalseIfPostgresKnowsTheJob(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	const tookOver = `INSERT INTO jetbox.consumer (stream, name, queue, took_over_at) VALUES ('JOBS', 'worker', true, now())`
	for sql, want := range map[string]bool{
		`SELECT`: true,
		tookOver: true,
		tookOver + `, ('JOBS', 'other', true, now())`:                                                                          false,
		`INSERT INTO jetbox.subject (pattern, ordered) VALUES ('jobs.b', true)`:                                                true,
		`INSERT INTO jetbox.subject (pattern, ordered) VALUES ('jobs.a', true)`:                                                false,
		`INSERT INTO jetbox.subject (pattern, at_once) VALUES ('*.a', 1)`:                                                      false,
		`INSERT INTO jetbox.subject (pattern, at_once) VALUES ('jobs.>', 1)`:                                                   false,
		`SELECT jetbox.set_subject_pause('jobs.b', '', '', '^jobs[.]b$', '1 hour', 'ada')`:                                     true,
		`SELECT jetbox.set_subject_pause('jobs.*', '', '', '^jobs[.][^.]+$', '1 hour', 'ada')`:                                 false,
		`SELECT jetbox.claim('worker', current_setting('test.id'), 'jobs.a')`:                                                  false,
		`SELECT jetbox.fail('worker', current_setting('test.id'), 'jobs.a', 'no', '', '{}')`:                                   false,
		`SELECT jetbox.fail('worker', current_setting('test.id'), 'jobs.a', 'no', '', '{}', 1)`:                                false,
		`INSERT INTO jetbox.awaited (message_id, consumer, subject, attempt, until, early) ` + ofJob(`'', '', 1, now(), true`): false,
		`INSERT INTO jetbox.kept_cursor (message_id, consumer, cursor) ` + ofJob(`'worker', 'page 2'`):                         false,
		`INSERT INTO jetbox.correction (message_id, body, content_type) ` + ofJob(`'{}', ''`):                                  false,
	} {
		id := uuid.Must(uuid.NewV7()).String()
		d := delivery.Local(&nats.Msg{Subject: "jobs.a", Header: nats.Header{wire.MessageIDHeader: {id}}}, "worker")
		d.Handler = &delivery.Handler{}
		var b pgx.Batch
		b.Queue(`BEGIN ISOLATION LEVEL READ COMMITTED`)
		b.Queue(`SELECT set_config('test.id', $1, true)`, id)
		b.Queue(sql)
		isNew := Store{Consumer: "worker"}.LoadIfNew(&b, d)
		b.Queue(`ROLLBACK`)
		if err := db.SendBatch(t.Context(), &b).Close(); err != nil || *isNew != want || !MayBeNew([]*delivery.Delivery{d}) {
			t.Errorf("after %s, the job is new: %t, want %t (error: %v)", sql, *isNew, want, err)
		}
	}
}

func ofJob(values string) string { return `VALUES (current_setting('test.id')::uuid, ` + values + `)` }
