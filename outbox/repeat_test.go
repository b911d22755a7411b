package outbox_test

import (
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/outbox"
)

// dueTimes are the times that the enqueued messages of a schedule were due, in the outbox's order.
func (l *lab) dueTimes(subject string) []string {
	l.t.Helper()
	return ask[[]string](l, `SELECT coalesce(array_agg(headers->>'Scheduled-At' ORDER BY id), '{}') FROM jetbox.outbox WHERE subject = $1`, subject)
}

func TestRepeat_RunsOnceForAllTimesOfAnOutage(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.exec(`SELECT jetbox.every('short', '@every 1s', $1, '1')`, l.prefix+".short")
	l.exec(`SELECT jetbox.every('long', '@monthly', $1, '1', headers => '{"a": "b"}')`, l.prefix+".long")
	l.exec(`UPDATE jetbox.repeat SET next_at = date_trunc('second', now()) - interval '5 s' WHERE name = 'short'`)
	l.exec(`UPDATE jetbox.repeat SET next_at = date_trunc('month', now(), 'UTC') - interval '3 months' WHERE name = 'long'`)
	latest := ask[string](l, `SELECT to_char(date_trunc('month', now() AT TIME ZONE 'UTC'), 'YYYY-MM-DD"T"HH24:MI:SS"Z"')`)
	from := ask[time.Time](l, `SELECT next_at FROM jetbox.repeat WHERE name = 'short'`)
	l.relay()
	testenv.Eventually(t, "seven runs", func() bool { return len(l.dueTimes(l.prefix+".short")) >= 7 })
	for i, due := range l.dueTimes(l.prefix + ".short") {
		if want := from.Add(time.Duration(i) * time.Second).UTC().Format(time.RFC3339); due != want {
			t.Errorf("run %d was due at %s, want %s: a short outage leaves no time out", i, due, want)
		}
	}
	if got := l.dueTimes(l.prefix + ".long"); !slices.Equal(got, []string{latest}) {
		t.Errorf("after three months there were runs for %v, want one for %s", got, latest)
	}
	// The inbox may have forgotten the day on which the run was due.
	if got := ask[string](l, `SELECT concat_ws(' ', headers->>'a', jetbox.inbox_day(message_id) = (now() AT TIME ZONE 'UTC')::date)
		FROM jetbox.outbox WHERE subject = $1`, l.prefix+".long"); got != "b t" {
		t.Errorf("header a, and whether the ID is of today = %q, want b t", got)
	}
}

// People deploy each day, and each deployment defines all schedules again.
func TestRepeat_GivesTheRunsOfTwoInstallationsDifferentIDs(t *testing.T) {
	t.Parallel()
	run := func() string {
		l := newLab(t)
		l.exec(`UPDATE jetbox.relay_lease SET installation = gen_random_uuid()`) // test databases are copies of one template
		l.exec(`SELECT jetbox.every('report', '@monthly', $1, '1')`, l.prefix+".x")
		l.exec(`UPDATE jetbox.repeat SET next_at = date_trunc('month', now(), 'UTC')`)
		l.relay()
		testenv.Eventually(t, "a run", func() bool { return len(l.dueTimes(l.prefix+".x")) > 0 })
		return ask[string](l, `SELECT message_id::text FROM jetbox.repeat`)
	}
	if first, second := run(), run(); first == second {
		t.Errorf("both runs have the ID %s", first)
	}
}

func TestRepeat_KeepsItsNextTimeWhenItIsDefinedAgain(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	l := newLab(t)
	weekly := outbox.Repeat{Name: "weekly", Cron: "0 3 * * mon", TimeZone: "Europe/Berlin", Subject: l.prefix + ".x", Payload: []byte(`1`)}
	start := func(list ...outbox.Repeat) func() {
		return l.relay(func(c *outbox.RelayConfig) { c.Repeat = list })
	}
	next := func() time.Time {
		t.Helper()
		testenv.Eventually(t, "the next time", func() bool { return ask[bool](l, `SELECT count(next_at) = 1 FROM jetbox.repeat WHERE name = 'weekly'`) })
		return ask[time.Time](l, `SELECT next_at FROM jetbox.repeat WHERE name = 'weekly'`)
	}
	stop := start(weekly)
	first := next()
	if at := first.In(berlin(t)); at.Weekday() != time.Monday || at.Hour() != 3 || time.Until(at) > 7*24*time.Hour {
		t.Errorf("the next time is %s, want the next Monday at 3:00", at)
	}
	stop()
	overdue := first.AddDate(0, 0, -7) // it came between two deployments
	l.exec(`UPDATE jetbox.repeat SET next_at = $1`, overdue)
	l.exec(`SELECT jetbox.every('by-sql', '@yearly', $1, '1')`, l.prefix+".x")
	weekly.Payload = []byte(`2`)
	stop = start(weekly)
	testenv.Eventually(t, "the run", func() bool { return len(l.dueTimes(l.prefix+".x")) == 1 })
	if got := l.dueTimes(l.prefix + ".x")[0]; got != overdue.UTC().Format(time.RFC3339) {
		t.Errorf("the run was due at %s, want %s", got, overdue.UTC())
	}
	if again := next(); !again.Equal(first) {
		t.Errorf("the next time is %s, want %s", again, first)
	}
	stop()
	start()
	testenv.Eventually(t, "the schedule that left the configuration to be gone", func() bool {
		return ask[string](l, `SELECT string_agg(name, ' ') FROM jetbox.repeat`) == "by-sql"
	})
}

func TestRepeat_IsAsItWasBeforeTheConfigurationHadItsName(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	const list = `SELECT string_agg(concat_ws(' ', name, cron, payload, key, next_at = '2100-01-01', from_file), ', ') FROM jetbox.repeat`
	l.exec(`SELECT jetbox.every('report', '@yearly', $1, '{"by":  "hand"}', key => 'k')`, l.prefix+".x")
	l.exec(`UPDATE jetbox.repeat SET next_at = '2100-01-01'`)
	before := ask[string](l, list)
	stop := l.relay(func(c *outbox.RelayConfig) {
		c.Repeat = []outbox.Repeat{{Name: "report", Cron: "@yearly", Subject: l.prefix + ".x", Payload: []byte(`1`)}}
	})
	testenv.Eventually(t, "the configuration's schedule", func() bool { return ask[string](l, list) == "report @yearly 1 t t" })
	stop()
	var log strings.Builder
	stop = l.relay(func(c *outbox.RelayConfig) { c.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
	testenv.Eventually(t, "the schedule of before", func() bool { return ask[string](l, list) == before })
	if stop(); !strings.Contains(log.String(), `jetbox.repeat" schedule=report`) {
		t.Errorf("the log does not name the restored schedule:\n%s", &log)
	}
}

func berlin(t *testing.T) *time.Location {
	t.Helper()
	zone, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Fatal(err)
	}
	return zone
}

// As a restore without triggers leaves them, a zone that only Postgres knows, and a trigger
// of the application's own.
func TestRepeat_ShowsItsErrorAndHoldsUpNoOther(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.exec(`ALTER TABLE jetbox.repeat DISABLE TRIGGER USER`)
	l.exec(`INSERT INTO jetbox.repeat (name, cron, time_zone, message_id, subject, payload) VALUES
		('a', '61 * * * *', 'UTC', gen_random_uuid(), 'jobs.a', '1'),
		('b', '@daily', 'Europe/Atlantis', gen_random_uuid(), 'jobs.a', '1'),
		('c', '@every 1s', 'UTC', gen_random_uuid(), 'no space', '1'),
		('c2', '@every 1s', 'UTC', gen_random_uuid(), 'jobs.mine', '1'),
		('d', '@every 1s', 'UTC', gen_random_uuid(), $1, '1')`, l.prefix+".x")
	l.exec(`CREATE FUNCTION public.no() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'not today'; END $$`)
	l.exec(`CREATE TRIGGER no BEFORE INSERT ON jetbox.outbox FOR EACH ROW WHEN (NEW.subject = 'jobs.mine') EXECUTE FUNCTION public.no()`)
	l.relay()
	testenv.Eventually(t, "two runs of the good one", func() bool { return len(l.dueTimes(l.prefix+".x")) >= 2 })
	if n := ask[int](l, `SELECT epoch FROM jetbox.relay_lease`); n != 1 {
		t.Errorf("the relay began %d times", n)
	}
	testenv.Eventually(t, "three errors", func() bool {
		return ask[string](l, `SELECT string_agg(name, '' ORDER BY name) FROM jetbox.repeat WHERE error IS NOT NULL AND next_at IS NULL`) == "abc"
	})
	got := ask[string](l, `SELECT string_agg(error, '; ' ORDER BY name) FROM jetbox.repeat`)
	if want := `cron "61 * * * *": the minute is "61": expected 0 to 59, such as *, 5, 1-5, */2 or 1,3; ` +
		`time zone "Europe/Atlantis": expected UTC or an IANA name such as Europe/Berlin; ` +
		`the outbox rejected the message: subject_is_1_to_16_tokens_of_letters_digits_dash_underscore`; got != want {
		t.Errorf("errors = %s\nwant %s", got, want)
	}
}

// Each transaction waits for the disk, and all messages that become due meanwhile wait for it, too.
func TestRepeat_RunsThousandsInFewTransactions(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	l := newLab(t)
	l.exec(`CREATE FUNCTION public.no() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM public.missing(); END $$`)
	l.exec(`CREATE TRIGGER no BEFORE INSERT ON jetbox.outbox FOR EACH ROW WHEN (NEW.subject = 'jobs.mine') EXECUTE FUNCTION public.no()`)
	l.exec(`SELECT jetbox.every('s' || n, '@monthly', CASE n WHEN 1500 THEN 'jobs.mine' ELSE $1 END, to_json(n)) FROM generate_series(1, 3000) n`, l.prefix+".x")
	l.exec(`UPDATE jetbox.repeat SET next_at = now() - interval '1 s', last_at = now() - interval '1 month', message_id = jetbox.uuidv7()`)
	l.relay()
	testenv.Eventually(t, "all but one", func() bool { return len(l.dueTimes(l.prefix+".x")) == 2999 })
	if n := ask[int](l, `SELECT count(DISTINCT xid) FROM jetbox.outbox`); n > 20 {
		t.Errorf("%d transactions, want 3, and those that find the bad one", n)
	}
	if n := ask[int](l, `SELECT count(*) FROM jetbox.repeat WHERE next_at > now()`); n != 2999 {
		t.Errorf("%d schedules have moved on, want 2,999", n)
	}
}

// A person may have changed a schedule in psql, and left the transaction open.
func TestRepeat_OpenTransactionHoldsUpNoOtherWork(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	start := func() (stop func()) {
		return l.relay(func(c *outbox.RelayConfig) {
			c.Repeat = []outbox.Repeat{{Name: "daily", Cron: "@daily", Subject: l.prefix + ".x", Payload: []byte(`1`)}}
		})
	}
	stop := start()
	testenv.Eventually(t, "the schedule", func() bool { return ask[int](l, `SELECT count(*) FROM jetbox.repeat`) == 1 })
	stop()
	tx, err := l.db.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := tx.Exec(t.Context(), `UPDATE jetbox.repeat SET paused = true`); err != nil {
		t.Fatal(err)
	}
	l.exec(`INSERT INTO jetbox.scheduled (run_at, subject, payload) VALUES (now(), $1, '1')`, l.prefix+".due")
	start()
	testenv.Eventually(t, "a scheduled message to be enqueued", func() bool { return ask[int](l, `SELECT count(*) FROM jetbox.outbox`) == 1 })
	if err := tx.Rollback(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func TestRepeat_WaitsForNoConsumerOfOtherSubjects(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	l := newLab(t)
	l.relay()
	testenv.Eventually(t, "the relay to know its stream", func() bool { return ask[int](l, `SELECT count(*) FROM jetbox.relay_stream`) == 1 })
	l.exec(`INSERT INTO jetbox.consumer (stream, name, filters) VALUES ($1, 'w', ARRAY[$2::text, $3])`, l.stream.Name, l.prefix+".other.>", l.prefix+".*.x")
	l.exec(`SELECT jetbox.every('runs', '@every 1s', $1, '1')`, l.prefix+".x")
	testenv.Eventually(t, "three runs", func() bool { return len(l.dueTimes(l.prefix+".x")) >= 3 })
}

func TestRepeat_LeavesOutATimeWhileTheLastRunIsNotDone(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	l := newLab(t)
	l.relay()
	testenv.Eventually(t, "the relay to know its stream", func() bool { return ask[int](l, `SELECT count(*) FROM jetbox.relay_stream`) == 1 })
	l.exec(`SELECT jetbox.see_consumer($1, 'w')`, l.stream.Name)
	l.exec(`SELECT jetbox.every('skips', '@every 1s', $1, '1')`, l.prefix+".skips")
	l.exec(`SELECT jetbox.every('queues', '@every 1s', $1, '1', overlap => 'queue')`, l.prefix+".queues")
	testenv.Eventually(t, "a time that is left out", func() bool {
		return ask[bool](l, `SELECT coalesce(skipped_at > last_at AND next_at > skipped_at, false) FROM jetbox.repeat WHERE name = 'skips'`)
	})
	testenv.Eventually(t, "three runs of the other", func() bool { return len(l.dueTimes(l.prefix+".queues")) >= 3 })
	if n := len(l.dueTimes(l.prefix + ".skips")); n != 1 {
		t.Errorf("%d runs, want 1 that is not done", n)
	}
	l.exec(`INSERT INTO jetbox.inbox (message_id, consumer, day, subject)
		SELECT message_id, 'w', jetbox.inbox_day(message_id), subject FROM jetbox.repeat WHERE name = 'skips'`)
	testenv.Eventually(t, "the next run", func() bool { return len(l.dueTimes(l.prefix+".skips")) == 2 })
}
