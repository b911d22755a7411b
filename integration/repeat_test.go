package integration_test

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/internal/host/process"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// runsSQL has the handler note which time of which schedule a message is for.
const runsSQL = `
CREATE TABLE app.run (name text, due timestamptz);
CREATE OR REPLACE FUNCTION app.handle(m jetbox.message) RETURNS json LANGUAGE sql AS $$
	INSERT INTO app.run VALUES (m.payload->>'name', (m.headers->>'Scheduled-At')::timestamptz);
	SELECT 'null'::json
$$`

// REPEAT_FOR=10m has it run for longer.
func TestRepeat_RunsEachTimeOnceWhileRelaysAreKilled(t *testing.T) {
	t.Parallel()
	length, err := time.ParseDuration(cmp.Or(os.Getenv("REPEAT_FOR"), "20s"))
	if err != nil {
		t.Fatal(err)
	}
	l := newLab(t)
	l.exec(runsSQL)
	l.exec(`SELECT jetbox.every('s' || i, '@every 1s', $1, json_build_object('name', 's' || i), overlap => 'queue') FROM generate_series(1, 5) i`, l.prefix+".x")
	broker := testenv.NATSURL(t)
	relays := []*process.Process{l.start("relay", "relay-a", broker), l.start("relay", "relay-b", broker)}
	l.start("worker", "worker", broker)
	testenv.Eventually(t, "the first runs", func() bool { return l.count(`SELECT count(*) FROM app.run`) > 0 })
	kills := 0
	for end := time.Now().Add(length); time.Now().Before(end); kills++ {
		time.Sleep(time.Duration(rand.IntN(2500)) * time.Millisecond)
		relay := relays[rand.IntN(len(relays))]
		if err := relay.Kill(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Duration(rand.IntN(500)) * time.Millisecond)
		if err := relay.Start(); err != nil {
			t.Fatal(err)
		}
	}
	for _, relay := range relays {
		if err := relay.Kill(); err != nil {
			t.Fatal(err)
		}
	}
	leaders := l.count(`SELECT epoch FROM jetbox.relay_lease`)
	l.start("relay", "relay-c", broker)
	l.eventually(leaders+1, `SELECT epoch FROM jetbox.relay_lease`)
	l.eventually(0, `SELECT count(*) FROM jetbox.repeat WHERE next_at <= now() - interval '2 s'`)
	l.exec(`UPDATE jetbox.repeat SET paused = true`)
	l.eventually(0, `SELECT count(*) FROM jetbox.repeat r WHERE last_at > (SELECT max(due) FROM app.run WHERE name = r.name)`)
	testenv.Eventually(t, "the stream to be empty", func() bool { return l.waiting() == 0 })

	runs := l.count(`SELECT count(*) FROM app.run`)
	twice := l.count(`SELECT count(*) - count(DISTINCT (name, due)) FROM app.run`)
	missing := l.count(`SELECT sum(seconds - runs)::int FROM (
		SELECT count(DISTINCT due) AS runs, 1 + extract(epoch FROM max(due) - min(due)) AS seconds FROM app.run GROUP BY name) s`)
	t.Logf("%d runs, %d relays killed, %d leaders", runs, kills+2, leaders+1)
	if twice != 0 || missing != 0 || runs < 5*int(length.Seconds()) {
		t.Errorf("of %d runs %d came twice, and %d are missing", runs, twice, missing)
	}
}

// An older state of the database is what a failover leaves. The stream takes the second
// message: its window for duplicates is over.
func TestRepeat_HasOneEffectWhenAFailoverForgetsTheRun(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.exec(runsSQL)
	l.write(fmt.Sprintf(`
streams: [{name: %[1]s, subjects: ["%[2]s.>"], duplicate_window: 100ms}]
schedules: [{name: yearly, cron: "@yearly", subject: %[2]s.x, payload: '{"name": "yearly"}'}]
worker: {stream: %[1]s, consumer: w, handlers: [{subject: %[2]s.x, sql: app.handle}]}
`, l.stream, l.prefix))
	l.start("relay", "relay", testenv.NATSURL(t))
	l.start("worker", "worker", testenv.NATSURL(t))
	l.eventually(1, `SELECT count(*) FROM jetbox.repeat WHERE next_at > now()`)
	l.exec(`UPDATE jetbox.repeat SET next_at = date_trunc('second', now())`)
	l.eventually(1, `SELECT count(*) FROM app.run`)
	testenv.Eventually(t, "the first message to be acknowledged", func() bool { return l.waiting() == 0 })
	time.Sleep(200 * time.Millisecond)
	l.exec(`UPDATE jetbox.repeat SET next_at = last_at`)
	testenv.Eventually(t, "the second message to be acknowledged", func() bool { s := l.info(); return s.LastSeq == 2 && s.Msgs == 0 })
	if n := l.count(`SELECT count(*) FROM app.run`); n != 1 {
		t.Errorf("%d effects of one time, want 1", n)
	}
}
