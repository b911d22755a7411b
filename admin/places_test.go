package admin_test

import (
	"context"
	"errors"
	"maps"
	"slices"
	"testing"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/admin"
	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/admin/message"
	"github.com/jetboxhq/jetbox/internal/admin/operator"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// place describes one way in which a job can be stored. The statements in rows are keys of rowSQL or placeSQL.
type place struct {
	table         string
	rows          []string
	state, status string
	left          string // the column of jetbox.left_to_do that counts the job, if any
}

var places = map[string]place{
	"in the outbox":      {"outbox", []string{"outbox"}, "waiting", "queued", "in_outbox"},
	"in a work queue":    {"outbox", []string{"outbox", "work queue"}, "waiting", "sent", ""},
	"retrying in NATS":   {"outbox", []string{"outbox", "work queue", "failed"}, "retrying", "sent", ""},
	"running":            {"running", []string{"outbox", "work queue", "running"}, "running", "sent", ""},
	"for other services": {"outbox", []string{"outbox", "event stream"}, "published", "sent", ""},
	"for a local reader": {"outbox", []string{"outbox", "event stream", "reader"}, "waiting", "sent", ""},
	"scheduled":          {"scheduled", []string{"scheduled"}, "scheduled", "scheduled", ""},
	"after a batch":      {"batch", []string{"batch"}, "waiting", "queued", ""},
	"for its turn":       {"waiting", []string{"waiting"}, "waiting", "queued", "for_turn"},
	"with its turn":      {"waiting", []string{"waiting", "turn"}, "waiting", "sent", ""},
	"debounced":          {"waiting", []string{"old payload", "work queue", "waiting"}, "waiting", "queued", "for_turn"},
	"paused":             {"waiting", []string{"waiting", "pause"}, "waiting", "queued", "paused"},
	"without a handler":  {"waiting", []string{"waiting", "unhandled"}, "waiting", "queued", "for_handler"},
	"retrying later":     {"waiting", []string{"waiting", "failed"}, "retrying", "queued", "for_attempt"},
	"postponed":          {"postponed", []string{"postponed", "failed"}, "retrying", "sent", "for_attempt"},
	"postponed, paused":  {"postponed", []string{"postponed", "pause"}, "waiting", "sent", "paused"},
	"for its answer":     {"awaited", []string{"awaited", "patient"}, "running", "sent", "for_answer"},
	"dead":               {"dead_letter", []string{"dead"}, "dead", "dead", ""},
}

const ledgerSQL = `INSERT INTO jetbox.relay_batch (stream, seq, epoch, snap, n) SELECT name, 1, 1, pg_current_snapshot(), 1 FROM s`

var placeSQL = map[string]string{
	"work queue":   `, s AS (INSERT INTO jetbox.relay_stream (name, takes, queue) VALUES ('S', '', true) RETURNING name) ` + ledgerSQL,
	"event stream": `, s AS (INSERT INTO jetbox.relay_stream (name, takes, queue) VALUES ('S', '', false) RETURNING name) ` + ledgerSQL,
	"reader":       `SELECT jetbox.see_consumer('S', 'worker')`,
	"running":      `INSERT INTO jetbox.running (message_id, consumer, subject, worker, attempt, expires_at) SELECT id, 'worker', subject, 'w', 1, now() + '1 hour' FROM j`,
	"old payload":  `INSERT INTO jetbox.outbox (message_id, subject, key, payload, unique_key) SELECT id, subject, key, '{"order": "old"}', 'u' FROM j`,
	"turn":         `UPDATE jetbox.waiting SET due_at = now(), turn_at = now()`,
	"patient":      `UPDATE jetbox.awaited SET until = now() + '1 hour'`,
	"batch": `, m AS (INSERT INTO jetbox.batch_member SELECT id, jetbox.uuidv7(), 'jobs.member', jetbox.uuidv7(), false FROM j)
		INSERT INTO jetbox.batch (message_id, subject, key, payload, total) SELECT id, subject, key, payload, 1 FROM j`,
	"unhandled": `, w AS (UPDATE jetbox.waiting SET due_at = now() + '2 hours', parked_for = 'handler')
		INSERT INTO jetbox.unhandled (stream, subject, consumer, until) VALUES ('S', 'jobs.a', 'worker', now() + '2 hours')`,
	"pause": `, w AS (UPDATE jetbox.waiting SET due_at = now() + '2 hours', parked_for = 'pause'),
		p AS (UPDATE jetbox.postponed SET due_at = now() + '2 hours', parked_for = 'pause')
		INSERT INTO jetbox.subject_pause VALUES ('jobs.a', '', '', '^jobs[.]a$', now() + '2 hours', 'ada')`,
}

// store creates a database whose only job is in the place p.
func (p place) store(t *testing.T) (*lab, uuid.UUID) {
	t.Helper()
	l := &lab{t: t, db: testenv.Database(t)}
	l.exec(`GRANT SELECT ON jetbox.outbox TO jetbox_operator`)
	l.DB = l.as("jetbox_operator")
	id := testenv.Value[uuid.UUID](t, l.db, `SELECT jetbox.uuidv7()`)
	for _, row := range p.rows {
		l.exec(`WITH j AS (SELECT $1::uuid AS id, 'jobs.a' AS subject, 'k' AS key, '{"order": "new"}'::json AS payload, now() AS at) `+rowSQL[row]+placeSQL[row], id)
	}
	return l, id
}

func (l *lab) status(id uuid.UUID) message.Status {
	l.t.Helper()
	s, err := message.ReadStatus(l.t.Context(), l.DB, id)
	l.must(err)
	return s
}

// counts returns the figures of jetbox status and the dashboard.
func (l *lab) counts() map[string]int64 {
	var f holdups.Facts
	l.must(l.DB.AcquireFunc(l.t.Context(), func(c *pgxpool.Conn) error { return f.ReadActivity(l.t.Context(), c.Conn()) }))
	jobs := f.Jobs()
	return map[string]int64{"waiting": jobs.Waiting, "running": jobs.Running, "retrying": jobs.Retrying, "dead": jobs.Dead}
}

func oneIf(condition bool) int {
	if condition {
		return 1
	}
	return 0
}

func (p place) isCancellable() bool { return p.state != "dead" && p.state != "published" }

// checkViews checks that every view finds the job, and agrees on its state.
func (p place) checkViews(l *lab, id uuid.UUID) {
	t := l.t
	if s := l.status(id); s.State != p.state || s.Status != p.status {
		t.Errorf("show and the API say %s and %s, want %s and %s", s.State, s.Status, p.state, p.status)
	}
	if l.count(`jetbox.job_status(ARRAY[$1::uuid]) j, jetbox.message_status($1) m WHERE j.state = $2 AND m.status = $3`, id, p.state, p.status) != 1 {
		t.Error("the SQL functions disagree")
	}
	for _, f := range []admin.Filter{{}, {Status: p.state}, {Key: "k"}, {Payload: map[string]string{"order": "new"}}} {
		if jobs := l.all(f, 10); len(jobs) != 1 || jobs[0].ID != id || jobs[0].State != p.state {
			t.Errorf("list %+v = %+v, want the job once, as %s", f, jobs, p.state)
		}
	}
	others := []admin.Filter{{Payload: map[string]string{"order": "old"}}}
	for _, state := range slices.Concat(statuses, []string{"published"}) {
		if state != p.state {
			others = append(others, admin.Filter{Status: state})
		}
	}
	for _, f := range others {
		if jobs := l.all(f, 10); len(jobs) > 0 {
			t.Errorf("list %+v = %+v, want nothing", f, jobs)
		}
	}
	for state, n := range l.counts() {
		if want := oneIf(state == p.state); int(n) != want {
			t.Errorf("status counts %d jobs as %s, want %d", n, state, want)
		}
	}
	for _, column := range []string{"in_outbox", "for_turn", "for_answer", "for_attempt", "paused", "for_handler"} {
		if n := testenv.Value[int](t, l.db, `SELECT `+column+` FROM jetbox.left_to_do()`); n != oneIf(column == p.left) {
			t.Errorf("--until-empty counts %d jobs in %s, want the job only in %q", n, column, p.left)
		}
	}
}

// checkCancelled checks the result of a cancellation, which leaves no trace of the job in any count.
func (p place) checkCancelled(l *lab, id uuid.UUID) {
	want := p.state
	if p.isCancellable() {
		want = "cancelled"
	}
	if s := l.status(id); s.State != want {
		l.t.Errorf("after the cancellation, the job is %s, want %s", s.State, want)
	}
	for state, n := range l.counts() {
		if n > 0 && state != want {
			l.t.Errorf("after the cancellation, status counts %d jobs as %s", n, state)
		}
	}
	if n := l.count(`jetbox.held_job WHERE place NOT IN ('stream', 'dead_letter')`); n > 0 {
		l.t.Error("the cancelled job is still waiting in Postgres")
	}
}

func TestPlaces_AllViewsAndCommandsFindTheJob(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	for name, p := range places {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l, id := p.store(t)
			p.checkViews(l, id)
			if n, err := l.Retry(t.Context(), admin.Filter{Key: "k"}); err != nil || int(n) != oneIf(p.state == "retrying") {
				t.Errorf("Retry = %d, %v for a job that is %s", n, err, p.state)
			}
			if n, err := l.Cancel(t.Context(), admin.Filter{Payload: map[string]string{"order": "old"}}); err != nil || n != 0 {
				t.Errorf("Cancel by another payload = %d, %v, want 0", n, err)
			}
			if n, err := l.Cancel(t.Context(), admin.Filter{Payload: map[string]string{"order": "new"}}); err != nil || int(n) != oneIf(p.isCancellable()) {
				t.Errorf("Cancel by filter = %d, %v for a job that is %s", n, err, p.state)
			}
			p.checkCancelled(l, id)

			l, id = p.store(t)
			err := operator.Cancel(t.Context(), l.DB, "ada", id, "worker")
			if _, refused := errors.AsType[*operator.StateError](err); err != nil && !refused || refused == p.isCancellable() {
				t.Errorf("Cancel by ID = %v for a job that is %s", err, p.state)
			}
			p.checkCancelled(l, id)
		})
	}
}

// A table with the columns message_id and payload holds jobs, so jetbox.held_job or jetbox.outbox_job must list its rows.
func TestPlaces_IncludeEveryTableThatHoldsJobs(t *testing.T) {
	t.Parallel()
	rows, _ := testenv.Database(t).Query(t.Context(), `
		SELECT c.relname, EXISTS (SELECT FROM pg_depend d JOIN pg_rewrite r ON r.oid = d.objid
			WHERE d.refobjid = c.oid AND d.refobjsubid = a.attnum AND r.ev_class IN ('jetbox.held_job'::regclass, 'jetbox.outbox_job'::regclass))
		FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid AND a.attname = 'payload'
		WHERE c.relnamespace = 'jetbox'::regnamespace AND c.relkind IN ('r', 'p') AND NOT c.relispartition
			AND c.relname NOT IN ('repeat', 'large_payload') -- templates for jobs, and parts of jobs that are held elsewhere`) // ForEachRow returns the error
	var table string
	var defined bool
	found, err := pgx.ForEachRow(rows, []any{&table, &defined}, func() error {
		tested := slices.ContainsFunc(slices.Collect(maps.Values(places)), func(p place) bool { return p.table == table })
		if !defined || !tested {
			t.Errorf("jetbox.%s holds jobs: it is in states.sql: %t, and in the test's places: %t", table, defined, tested)
		}
		return nil
	})
	if err != nil || found.RowsAffected() == 0 {
		t.Fatalf("found %d tables, %v", found.RowsAffected(), err)
	}
}

func TestList_FindsNoErrorInAJobThatIsDone(t *testing.T) {
	t.Parallel()
	l, _ := place{rows: []string{"outbox", "failed", "done"}}.store(t)
	if jobs := l.all(admin.Filter{Error: "refused"}, 10); len(jobs) > 0 {
		t.Errorf("list --error = %+v, want nothing", jobs)
	}
}

func TestCancel_KeepsTheFinalJobOfAnOldBatchFromRunningUnderANewID(t *testing.T) {
	t.Parallel()
	l, _ := place{}.store(t)
	id := testenv.Value[uuid.UUID](t, l.db, `INSERT INTO jetbox.batch (message_id, subject, payload, total, created_at)
		VALUES (jetbox.uuidv7_at(now() - interval '40 days'), 'jobs.a', '{}', 0, now() - interval '40 days') RETURNING message_id`)
	l.must(operator.Cancel(t.Context(), l.DB, "ada", id, "worker"))
	l.exec(`SELECT jetbox.count_batches()`)
	if n, state := l.count(`jetbox.outbox`), l.status(id).State; n != 0 || state != "cancelled" {
		t.Errorf("the job is %s and the outbox has %d rows, want cancelled and none", state, n)
	}
}

func TestCancel_IncludesTheStepOfAJobThatFinishesMeanwhile(t *testing.T) {
	t.Parallel()
	for name, f := range map[string]admin.Filter{"by key": {Key: "k"}, "by key and state": {Key: "k", Status: "running"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l, id := places["running"].store(t)
			handler, err := l.db.BeginTx(t.Context(), pgx.TxOptions{IsoLevel: pgx.ReadCommitted})
			l.must(err)
			defer func() { _ = handler.Rollback(context.Background()) }() // it has been committed, unless the test has failed
			_, err = handler.Exec(t.Context(), `WITH done AS (INSERT INTO jetbox.inbox (message_id, consumer, day, subject) VALUES ($1, 'worker', jetbox.inbox_day($1), 'jobs.a'))
				INSERT INTO jetbox.outbox (subject, key, payload, came_from) VALUES ('jobs.next', 'k', '{}', $1), ('jobs.other', 'other', '{}', $1)`, id)
			l.must(err)
			result := make(chan error, 1)
			go func() {
				_, err := l.Cancel(t.Context(), f)
				result <- err
			}()
			l.awaitCount(1, `pg_stat_activity WHERE datname = current_database() AND wait_event = 'transactionid'`)
			l.must(handler.Commit(t.Context()))
			l.must(<-result)
			got := map[string]string{}
			for _, j := range l.all(admin.Filter{}, 10) {
				got[j.Subject] = j.State
			}
			if want := map[string]string{"jobs.a": "done", "jobs.next": "cancelled", "jobs.other": "waiting"}; !maps.Equal(got, want) {
				t.Errorf("the jobs are %v, want %v", got, want)
			}
		})
	}
}
