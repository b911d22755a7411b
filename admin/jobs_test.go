package admin_test

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/admin"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/outbox"
)

// storedJob holds the attributes of a job that filters are expected to match against.
type storedJob struct {
	id                   uuid.UUID
	subject, key, status string
	order                string // the payload field order.id
	age                  time.Duration
}

// layouts lists, for each status, the combinations of table rows that give a job that status. rowSQL inserts these rows.
var layouts = map[string][]string{
	"waiting":   {"outbox", "outbox resend", "resend", "waiting", "outbox waiting", "postponed"},
	"scheduled": {"scheduled"},
	"running":   {"outbox awaited", "awaited"},
	"retrying":  {"outbox failed", "waiting failed"},
	"done":      {"outbox done", "outbox resend done"},
	"dead":      {"outbox dead", "dead"},
	"cancelled": {"outbox cancelled"},
}

var rowSQL = map[string]string{
	"outbox":    `INSERT INTO jetbox.outbox (message_id, subject, key, payload, created_at) SELECT id, subject, key, payload, at FROM j`,
	"resend":    `INSERT INTO jetbox.outbox (message_id, subject, key, payload, resend) SELECT id, subject, key, payload, true FROM j`,
	"waiting":   `INSERT INTO jetbox.waiting (id, message_id, pattern, line, subject, key, payload, due_at) SELECT 1, id, '', '', subject, key, payload, now() + '1 hour' FROM j`,
	"scheduled": `INSERT INTO jetbox.scheduled (message_id, subject, key, payload, run_at) SELECT id, subject, key, payload, now() + '1 hour' FROM j`,
	"postponed": `INSERT INTO jetbox.postponed (message_id, consumer, due_at, stream, stream_seq, stored_at, subject, key, payload)
		SELECT id, 'worker', now(), 'S', 1, now(), subject, key, payload FROM j`,
	"awaited":   `INSERT INTO jetbox.awaited (message_id, consumer, subject, key, payload, attempt, until) SELECT id, 'worker', subject, key, payload, 1, now() FROM j`,
	"failed":    `INSERT INTO jetbox.failed_attempt (message_id, consumer, attempt, error, retry_at) SELECT id, 'worker', 1, 'refused for ' || key, now() + '1 hour' FROM j`,
	"dead":      `INSERT INTO jetbox.dead_letter (message_id, consumer, subject, key, payload, reason) SELECT id, 'worker', subject, key, payload, 'refused for ' || key FROM j`,
	"done":      `INSERT INTO jetbox.inbox (message_id, consumer, day, subject) SELECT id, 'worker', jetbox.inbox_day(id), subject FROM j`,
	"cancelled": `INSERT INTO jetbox.inbox (message_id, consumer, day, subject, cancelled) SELECT id, 'worker', jetbox.inbox_day(id), subject, true FROM j`,
}

var statuses = []string{"waiting", "scheduled", "running", "retrying", "done", "dead", "cancelled"}

func pick[T any](r *rand.Rand, list ...T) T { return list[r.IntN(len(list))] }

// storeJobs writes random jobs directly to the tables, one per minute until now.
func (l *lab) storeJobs(r *rand.Rand, now time.Time) (jobs []storedJob) {
	for minutes := 120; minutes > 0; minutes-- {
		j := storedJob{
			subject: pick(r, "jobs.a", "jobs.a.b", "jobs.c"), key: pick(r, "x", "y"), status: pick(r, statuses...),
			order: pick(r, "7", "77"), age: time.Duration(minutes) * time.Minute,
		}
		j.id = uuid.New()
		ms := now.Add(-j.age).UnixMilli()
		for i := range 6 {
			j.id[i] = byte(ms >> (40 - 8*i))
		}
		j.id[6] = j.id[6]&0x0f | 0x70
		for table := range strings.FieldsSeq(pick(r, layouts[j.status]...)) {
			l.exec(`WITH j (id, subject, key, payload, at) AS (VALUES ($1::uuid, $2, $3, $4::text::json, $5::timestamptz)) `+rowSQL[table],
				j.id, j.subject, j.key, `{"note": "\u0000\ud800", "order": {"id": `+j.order+`}}`, now.Add(-j.age))
		}
		jobs = append(jobs, j)
	}
	return jobs
}

// randomFilter returns a random filter, and a predicate that reports whether a job should match it.
func randomFilter(r *rand.Rand, now time.Time) (f admin.Filter, matches func(storedJob) bool) {
	f = admin.Filter{
		Subject: pick(r, "", "", "jobs.a", "jobs.*", "jobs.a.>"), Key: pick(r, "", "", "x"), Error: pick(r, "", "", "", "for y"),
		Status:  pick(r, "", pick(r, statuses...)),
		Since:   pick(r, time.Time{}, now.Add(-90*time.Minute-time.Second)),
		Until:   pick(r, time.Time{}, now.Add(-30*time.Minute-time.Second)),
		Payload: pick(r, nil, nil, map[string]string{"order.id": "7"}),
	}
	subjects := map[string][]string{"": {"jobs.a", "jobs.a.b", "jobs.c"}, "jobs.a": {"jobs.a"}, "jobs.*": {"jobs.a", "jobs.c"}, "jobs.a.>": {"jobs.a.b"}}
	return f, func(j storedJob) bool {
		at := now.Add(-j.age)
		return slices.Contains(subjects[f.Subject], j.subject) && (f.Key == "" || f.Key == j.key) && (f.Status == "" || f.Status == j.status) &&
			(f.Error == "" || j.key == "y" && (j.status == "dead" || j.status == "retrying")) &&
			at.After(f.Since) && (f.Until.IsZero() || at.Before(f.Until)) && (f.Payload == nil || j.order == "7")
	}
}

func TestFilter_SelectsTheSameJobsForListingAndCancelling(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	l, r, now := newLab(t, jetstream.WorkQueuePolicy), rand.New(rand.NewPCG(1, 2)), time.Now()
	l.DB = l.db
	jobs := l.storeJobs(r, now)
	for range 60 {
		f, matches := randomFilter(r, now)
		var want, got []string
		var unfinished int64
		for _, j := range jobs {
			if matches(j) {
				want = append(want, j.id.String()+" "+j.status)
				if slices.Index(statuses, j.status) < slices.Index(statuses, "done") {
					unfinished++
				}
			}
		}
		for _, j := range l.all(f, pick(r, 7, 1000)) {
			got = append(got, j.ID.String()+" "+j.Status)
		}
		if slices.Sort(got); !slices.Equal(got, want) {
			t.Fatalf("List(%+v) =\n%v, want\n%v", f, got, want)
		}
		if n, err := l.CountUnfinished(t.Context(), f); n != unfinished || err != nil && unfinished > 0 {
			t.Fatalf("CountUnfinished(%+v) = %d, %v, want %d", f, n, err, unfinished)
		}
	}
}

func TestCancel_EndsUnfinishedJobsWhereverTheyAreAndWritesOneAuditEntry(t *testing.T) {
	t.Parallel()
	l := newLab(t, jetstream.WorkQueuePolicy)
	jobs := l.storeJobs(rand.New(rand.NewPCG(3, 4)), time.Now())
	l.exec(`GRANT SELECT ON jetbox.outbox, jetbox.waiting, jetbox.scheduled, jetbox.awaited, jetbox.postponed TO jetbox_operator`)
	n, err := l.Cancel(t.Context(), admin.Filter{Key: "x", Payload: map[string]string{"order.id": "77"}})
	l.must(err)
	for _, j := range jobs {
		want := j.status == "cancelled"
		if j.key == "x" && j.order == "77" && slices.Index(statuses, j.status) < slices.Index(statuses, "done") {
			want = true
			n--
		}
		if got := l.count(`jetbox.message_status($1) WHERE status = 'cancelled'`, j.id) == 1; got != want {
			t.Errorf("%+v: cancelled = %t, want %t", j, got, want)
		}
	}
	if n != 0 {
		t.Errorf("the result is off by %d", n)
	}
	if l.count(`jetbox.operator_action`) != 1 || l.count(`jetbox.operator_action WHERE details -> 'filter' @> '{"key": "x", "payload": {"order.id": "(omitted)"}}'`) != 1 {
		t.Error("want exactly one audit entry, which has the filter but not the value from the payload")
	}
	if l.count(`jetbox.subject_pause`) > 0 {
		t.Error("the pause has not been ended")
	}
}

func TestCancel_EndsAJobThatIsScheduledBeyondTheInbox(t *testing.T) {
	t.Parallel()
	l := newLab(t, jetstream.WorkQueuePolicy)
	l.exec(`SELECT jetbox.schedule('jobs.a', '1', now() + interval '1 year')`)
	id := l.all(admin.Filter{Status: "scheduled"}, 10)[0].ID
	if n, err := l.Cancel(t.Context(), admin.Filter{Subject: "jobs.a"}); n != 1 || err != nil {
		t.Errorf("Cancel = %d, %v, want 1", n, err)
	}
	if l.count(`jetbox.message_status($1) WHERE status = 'cancelled'`, id) != 1 {
		t.Error("the job is not cancelled")
	}
}

func TestCancel_OfWaitingJobsSparesTheJobsThatHaveJustStarted(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	l := newLab(t, jetstream.WorkQueuePolicy)
	l.startRelay()
	l.startWorker(700 * time.Millisecond)
	l.send("a", "", 1, 1000)
	l.awaitCalls("a", "", 1)
	n, err := l.Cancel(t.Context(), admin.Filter{Subject: l.subject("a"), Status: "waiting"})
	l.must(err)
	l.awaitCount(1000, `jetbox.inbox`)
	if called := len(l.called("a", "")); n == 0 || int(n)+called != 1000 {
		t.Errorf("%d jobs were cancelled and %d were called, want each of 1000 jobs to be one or the other", n, called)
	}
}

func TestCancel_LetsNoJobStartWhileItIsRunning(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	l := newLab(t, jetstream.WorkQueuePolicy)
	l.startRelay()
	l.startWorker(200 * time.Millisecond)
	l.send("a", "", 1, 5000)
	l.awaitCalls("a", "", 1)
	// This transaction locks the audit log, so the cancellation cannot write its audit entry or commit.
	lock, err := l.db.Begin(t.Context())
	l.must(err)
	_, err = lock.Exec(t.Context(), `LOCK jetbox.operator_action IN SHARE MODE`)
	l.must(err)
	result := make(chan error)
	go func() {
		_, err := l.Cancel(t.Context(), admin.Filter{Subject: l.subject("a")})
		result <- err
	}()
	l.awaitCount(1, `pg_locks WHERE NOT granted AND relation = 'jetbox.operator_action'::regclass AND database = (SELECT oid FROM pg_database WHERE datname = current_database())`)
	before := len(l.called("a", ""))
	// Wait long enough for five more rounds of handler calls, in case the pause fails to block them.
	time.Sleep(time.Second)
	l.must(lock.Rollback(t.Context()))
	l.must(<-result)
	l.send("b", "", 1, 1)
	l.awaitCalls("b", "", 1)
	l.awaitCount(0, `jetbox.waiting`)
	if after := len(l.called("a", "")); after != before || after == 5000 {
		t.Errorf("%d calls when the cancellation began and %d at the end, want the same number, and fewer than 5000", before, after)
	}
}

func TestCancel_FreesTheRateLimitForOtherJobs(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	l := newLab(t, jetstream.WorkQueuePolicy)
	l.startRelay(outbox.Rule{Pattern: l.subject("a"), PerSecond: 1})
	l.startWorker(0)
	l.send("a", "cancelled", 1, 1000)
	l.awaitCalls("a", "cancelled", 1)
	l.send("a", "kept", 1, 1)
	_, err := l.Cancel(t.Context(), admin.Filter{Key: "cancelled"})
	l.must(err)
	l.awaitCalls("a", "kept", 1)
}

func TestRetry_StartsOnlyTheMatchingJobsAndWritesOneAuditEntry(t *testing.T) {
	t.Parallel()
	l := newLab(t, jetstream.WorkQueuePolicy)
	for _, key := range []string{"x", "y"} {
		l.exec(`WITH j AS MATERIALIZED (SELECT jetbox.uuidv7() AS id, 'jobs.a' AS subject, $1 AS key, '1'::json AS payload FROM generate_series(1, 600)),
			w AS (`+rowSQL["waiting"]+`) `+rowSQL["failed"], key)
	}
	if n, err := l.Retry(t.Context(), admin.Filter{Key: "x", Error: "refused"}); n != 600 || err != nil {
		t.Errorf("Retry = %d, %v, want 600", n, err)
	}
	if l.count(`jetbox.waiting WHERE (due_at <= now()) = (key = 'x')`) != 1200 || l.count(`jetbox.operator_action`) != 1 {
		t.Error("want exactly the jobs of key x to be due, and one audit entry")
	}
}

func TestOperator_ExplainsWhatItRefuses(t *testing.T) {
	t.Parallel()
	l := newLab(t, jetstream.WorkQueuePolicy)
	for want, f := range map[string]admin.Filter{
		"the filter is empty":         {},
		"not a subject or a pattern":  {Subject: "jobs.ma*"},
		"is not a status":             {Status: "failed"},
		"have already ended":          {Status: "dead"},
		"the time range is empty":     {Since: time.Now(), Until: time.Now().Add(-time.Hour)},
		"not the path of a payload":   {Payload: map[string]string{"a..b": "1"}},
		"GRANT SELECT ON jetbox.outb": {Payload: map[string]string{"a": "1"}},
	} {
		if _, err := l.Cancel(t.Context(), f); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Cancel(%+v) = %v, want an error with %q", f, err, want)
		}
	}
	if l.count(`jetbox.subject_pause`) > 0 {
		t.Error("a refused cancellation has left a pause behind")
	}
}

func TestCancel_LeavesABacklogThatWorkersSkipInBatches(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	l := newLab(t, jetstream.WorkQueuePolicy)
	l.startRelay()
	const jobs = 5000
	l.send("a", "one", 1, jobs)
	_, err := l.Cancel(t.Context(), admin.Filter{Key: "one"})
	l.must(err)
	l.send("a", "one", 1, 1)
	// The trigger counts the worker's transactions. It also sleeps, so that messages accumulate between transactions even if
	// NATS delivers them slowly.
	l.exec(`CREATE SEQUENCE commits; GRANT USAGE ON commits TO PUBLIC;
		CREATE FUNCTION count_commit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM nextval('public.commits'), pg_sleep(0.02); RETURN NULL; END $$;
		CREATE TRIGGER count_commit AFTER INSERT ON jetbox.inbox EXECUTE FUNCTION count_commit()`)
	l.startWorker(0)
	l.awaitCalls("a", "one", 1)
	if n := testenv.Value[int](t, l.db, `SELECT last_value FROM commits`); n > jobs/5 {
		t.Errorf("skipping %d cancelled jobs took %d transactions", jobs, n)
	}
}
