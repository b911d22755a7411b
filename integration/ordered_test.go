package integration_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/host/process"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// stepsSQL has a handler that looks whether the step before is done, and fails now and then.
const stepsSQL = `
CREATE TABLE app.step (key text, n int, PRIMARY KEY (key, n));
CREATE TABLE app.inverted (key text, n int);
CREATE FUNCTION app.take_step(m jetbox.message) RETURNS json LANGUAGE plpgsql AS $$
BEGIN
	IF (m.payload->>'n')::int > 0 AND NOT EXISTS (SELECT FROM app.step WHERE key = m.key AND n = (m.payload->>'n')::int - 1) THEN
		INSERT INTO app.inverted VALUES (m.key, (m.payload->>'n')::int);
	END IF;
	INSERT INTO app.step VALUES (m.key, (m.payload->>'n')::int);
	IF m.attempt = 1 AND random() < 0.02 THEN
		RAISE EXCEPTION 'now and then';
	END IF;
	RETURN NULL;
END $$`

// newSteps is a lab with an ordered subject.
func newSteps(t *testing.T) *lab {
	t.Helper()
	l := newLab(t)
	l.exec(stepsSQL)
	l.exec(`INSERT INTO jetbox.subject (pattern, ordered) VALUES ($1, true)`, l.prefix+".step")
	l.write(`
relay: {lease: 1s}
streams: [{name: ` + l.stream + `, subjects: ["` + l.prefix + `.>"]}]
worker: {stream: ` + l.stream + `, consumer: w, ack_wait: 2s, retry_delay: 100ms, handlers: [{subject: ` + l.prefix + `.step, sql: app.take_step}]}
`)
	return l
}

// enqueueSteps enqueues steps for each of some keys, each step of all keys in its own transaction.
func (l *lab) enqueueSteps(keys, steps int) {
	l.t.Helper()
	for n := range steps {
		l.exec(`INSERT INTO jetbox.outbox (subject, key, payload) SELECT $1, k::text, json_build_object('n', $2::int) FROM generate_series(1, $3::int) k`,
			l.prefix+".step", n, keys)
	}
}

func TestOrdered_NoEffectComesBeforeItsPredecessors(t *testing.T) {
	t.Parallel()
	l := newSteps(t)
	keys, steps, workers := 50, 40, 2
	if os.Getenv("ORDERED") == "many" { // two hundred thousand messages, for some minutes
		keys, steps, workers = 1000, 200, 4
	}
	relay, worker := l.start("relay", "relay", testenv.NATSURL(t)), l.start("worker", "worker", testenv.NATSURL(t))
	for i := range workers - 1 {
		l.start("worker", fmt.Sprint("other-", i), testenv.NATSURL(t))
	}
	began := time.Now()
	l.enqueueSteps(keys, steps)
	daemons := []*process.Process{relay, worker}
	for kills := 1; kills < 10; kills++ {
		testenv.Eventually(t, "another tenth of the effects", func() bool { return l.count(`SELECT count(*) FROM app.step`) > keys*steps*kills/10 })
		p := daemons[kills%2]
		if err := p.Kill(); err != nil {
			t.Fatal(err)
		}
		if err := p.Start(); err != nil {
			t.Fatal(err)
		}
	}
	l.eventually(keys*steps, `SELECT count(*) FROM app.step`)
	if n := l.count(`SELECT count(*) FROM app.inverted`); n != 0 {
		t.Errorf("%d of %d effects came before their predecessor's", n, keys*steps)
	}
	l.eventually(0, `SELECT count(*) FROM jetbox.waiting`)
	t.Logf("%d effects, %.0f a second", keys*steps, float64(keys*steps)/time.Since(began).Seconds())
}

// A message with a large payload runs by itself, so the worker cannot take it along, and none of those behind it.
func TestOrdered_NoMessageOvertakesOneWithALargePayload(t *testing.T) {
	t.Parallel()
	l := newSteps(t)
	const steps = 9
	l.exec(`INSERT INTO jetbox.outbox (subject, key, payload)
		SELECT $1, 'k', json_build_object('n', n, 'x', repeat('x', (n % 3 = 1)::int * 1000000)) FROM generate_series(0, $2 - 1) n`, l.prefix+".step", steps)
	l.start("relay", "relay", testenv.NATSURL(t))
	l.start("worker", "worker", testenv.NATSURL(t))
	l.eventually(steps, `SELECT count(*) FROM app.step`)
	if n := l.count(`SELECT count(*) FROM app.inverted`); n != 0 {
		t.Errorf("%d of %d effects came before their predecessor's", n, steps)
	}
}

// A worker takes messages of a key along that never come from the stream. Others who read the stream see them too.
func TestOrdered_AStreamThatOthersReadHasEveryMessage(t *testing.T) {
	t.Parallel()
	l := newSteps(t)
	l.write(`
relay: {lease: 1s}
streams: [{name: ` + l.stream + `, subjects: ["` + l.prefix + `.>"], retention: limits}]
worker: {stream: ` + l.stream + `, consumer: w, handlers: [{subject: ` + l.prefix + `.step, sql: app.take_step}]}
`)
	const steps = 40
	l.enqueueSteps(1, steps)
	l.start("relay", "relay", testenv.NATSURL(t))
	l.start("worker", "worker", testenv.NATSURL(t))
	l.eventually(steps, `SELECT count(*) FROM app.step`)
	s, err := l.js.Stream(t.Context(), l.stream)
	if err != nil {
		t.Fatal(err)
	}
	c, err := s.OrderedConsumer(t.Context(), jetstream.OrderedConsumerConfig{})
	if err != nil {
		t.Fatal(err)
	}
	for next := 0; next < steps; {
		m, err := c.Next(jetstream.FetchMaxWait(30 * time.Second))
		if err != nil {
			t.Fatalf("after %d messages: %v", next, err)
		}
		var step struct{ N int }
		if err := json.Unmarshal(m.Data(), &step); err != nil {
			t.Fatal(err)
		}
		if step.N > next {
			t.Fatalf("message %d comes where %d is next", step.N, next)
		}
		if step.N == next { // else one that failed comes again
			next++
		}
	}
}

func TestOrdered_CallsOfAKeyComeOneAfterAnother(t *testing.T) {
	t.Parallel()
	var mu sync.Mutex
	next, busy := map[string]int{}, map[string]bool{}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		key := req.Header.Get("Jetbox-Key")
		var step struct{ N int }
		if err := json.NewDecoder(req.Body).Decode(&step); err != nil {
			t.Error(err)
		}
		mu.Lock()
		if step.N > next[key] || busy[key] {
			t.Errorf("key %s: call %d comes when %d is next, another one runs: %v", key, step.N, next[key], busy[key])
		}
		next[key], busy[key] = max(next[key], step.N+1), true
		mu.Unlock()
		defer func() {
			mu.Lock()
			defer mu.Unlock()
			busy[key] = false
		}()
		select {
		case <-time.After(time.Millisecond):
		case <-req.Context().Done(): // the worker is dead
		}
	}))
	t.Cleanup(server.Close)
	l := newSteps(t)
	l.write(fmt.Sprintf(`
relay: {lease: 1s}
streams: [{name: %[1]s, subjects: ["%[2]s.>"]}]
worker: {stream: %[1]s, consumer: w, ack_wait: 2s, handlers: [{subject: %[2]s.step, http: "%[3]s"}]}
`, l.stream, l.prefix, server.URL))
	const keys, steps = 3, 100
	l.enqueueSteps(keys, steps)
	l.start("relay", "relay", testenv.NATSURL(t))
	l.start("worker", "worker", testenv.NATSURL(t))
	other := l.start("worker", "other", testenv.NATSURL(t))
	testenv.Eventually(t, "a third of the calls", func() bool { return l.count(`SELECT count(*) FROM jetbox.inbox`) > keys*steps/3 })
	if err := other.Kill(); err != nil {
		t.Fatal(err)
	}
	l.eventually(keys*steps, `SELECT count(*) FROM jetbox.inbox`)
	l.eventually(0, `SELECT count(*) FROM jetbox.waiting`)
	if n := l.count(`SELECT count(*) FROM jetbox.outbox WHERE turn IS NOT NULL`); n > keys*steps/2 {
		t.Errorf("%d messages made the way to the stream, want few: the worker passes a turn on", n)
	}
}
