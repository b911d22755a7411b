package main

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

const confirmedYAML = `
relay: {confirm_grace: 1s}
worker:
  handlers:
    - {subject: PREFIX.shout, sql: public.shout}
`

func TestRelay_HealsAPurge(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	i := install(t, confirmedYAML)
	execute(t, i.db, shoutSQL)
	relay := launch(t, i.with(nil), "relay")
	worker := launch(t, i.with(nil), "worker")
	for _, p := range []*process{relay, worker} {
		url := p.address(t)
		testenv.Eventually(t, "readiness", func() bool { code, _ := get(t, url+"/readyz"); return code == http.StatusOK })
	}
	worker.stop() // its consumer stays
	execute(t, i.db, `INSERT INTO jetbox.outbox (subject, payload) SELECT $1, '"a"' FROM generate_series(1, 5)`, i.prefix+".shout")
	testenv.Eventually(t, "the messages in the stream again", purge(t, testenv.NATS(t), strings.ToUpper(i.prefix), 5))
	launch(t, i.with(nil), "worker")
	testenv.Eventually(t, "every message to be processed", func() bool {
		return one[int](t, i.db, `SELECT count(*) FROM jetbox.inbox`) == 5
	})
}

// purge empties the stream once it holds n messages. The returned function reports whether it holds that many again.
func purge(t *testing.T, nc *nats.Conn, stream string, n uint64) func() bool {
	t.Helper()
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	s, err := js.Stream(t.Context(), stream)
	if err != nil {
		t.Fatal(err)
	}
	full := func() bool {
		info, err := s.Info(t.Context())
		return err == nil && info.State.Msgs == n
	}
	testenv.Eventually(t, "the messages in the stream", full)
	if err := s.Purge(t.Context()); err != nil {
		t.Fatal(err)
	}
	return full
}

// The queue is paused meanwhile, so the relay keeps the lost messages in Postgres until it is resumed.
func TestUp_HealsAPurgeByItself(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	db := testenv.EmptyDatabase(t)
	broker := testenv.OwnNATS(t).URL()
	url := launch(t, vars{"DATABASE_URL": dsn(db), "NATS_URL": broker}, "up").address(t)
	testenv.Eventually(t, "readiness", func() bool { code, _ := get(t, url+"/readyz"); return code == http.StatusOK })
	v := vars{"DATABASE_URL": dsn(db), "NATS_URL": broker}
	succeed(t, v, "pause", "consumer")
	// Without a pause in NATS too, the worker would move the first jobs from the stream to Postgres.
	js, err := jetstream.New(testenv.Dial(t, broker))
	if err == nil {
		_, err = js.PauseConsumer(t.Context(), "JOBS", "worker", time.Now().Add(time.Hour))
	}
	if err != nil {
		t.Fatal(err)
	}
	for range 3 {
		succeed(t, v, "send", "jobs.echo", "1")
	}
	purge(t, js.Conn(), "JOBS", 3)
	succeed(t, v, "resume", "consumer")
	testenv.Eventually(t, "three results", func() bool {
		return strings.Contains(succeed(t, v, "status", "--json"), `"processed":3`)
	})
}
