package main

import (
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

const chainYAML = `
subjects:
  - {subject: PREFIX.slow, at_once: 1}
worker:
  retry_delay: 100ms
  handlers:
    - {subject: PREFIX.*, sql: public.chain}
`

// chain fails once, and then enqueues the next of five messages.
const chainSQL = `
CREATE FUNCTION public.chain(m jetbox.message) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
	IF m.attempt = 1 AND m.payload::text = '3' THEN
		RAISE EXCEPTION 'not yet';
	END IF;
	IF m.payload::text::int < 5 THEN
		PERFORM jetbox.enqueue(m.subject, to_json(m.payload::text::int + 1));
	END IF;
END $$`

// What handlers enqueue, what is tried again and what waits for its turn counts, too.
func TestWorker_EndsWhenNoMessageIsLeft(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	i := install(t, chainYAML)
	execute(t, i.db, chainSQL)
	launch(t, i.with(nil), "relay")
	for _, subject := range []string{".quick", ".slow", ".slow"} {
		execute(t, i.db, `INSERT INTO jetbox.outbox (subject, payload) VALUES ($1, '1')`, i.prefix+subject)
	}
	testenv.Eventually(t, "the relay to make the stream", func() bool { return one[int](t, i.db, `SELECT count(*) FROM jetbox.relay_batch`) > 0 })
	v := i.with(nil)
	v["HTTP_ADDR"] = "127.0.0.1:0"
	code, _, stderr := invoke(t, v, "worker", "--until-empty")
	if code != exitOK || !strings.Contains(stderr, "no jobs are left") {
		t.Errorf("worker --until-empty = %d %s, want 0", code, stderr)
	}
	if n := one[int](t, i.db, `SELECT count(*) FROM jetbox.inbox`); n != 15 {
		t.Errorf("%d messages are done, want 15", n)
	}
}

// A dead letter holds up its key until a person has seen to it. A message of another service waits for that one's worker, and the last message
// of a batch follows when the others have ended.
func TestWorker_EndsWhenOnlyAPersonCanHelpWhatIsLeft(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	i := install(t, `
subjects:
  - {subject: PREFIX.jobs.*, ordered: true}
  - {subject: PREFIX.other, at_once: 1}
worker:
  handlers:
    - {subject: PREFIX.jobs.*, sql: public.process, max_attempts: 1}
`)
	execute(t, i.db, `CREATE FUNCTION public.process(m jetbox.message) RETURNS void LANGUAGE plpgsql AS $$
		BEGIN IF m.payload::text = '0' THEN RAISE EXCEPTION 'no such customer'; END IF; END $$`)
	launch(t, i.with(nil), "relay")
	execute(t, i.db, `INSERT INTO jetbox.outbox (subject, key, payload) VALUES ($1, 'a', '1'), ($1, 'b', '0'), ($1, 'b', '1'), ($1, 'b', '1')`, i.prefix+".jobs.one")
	execute(t, i.db, `INSERT INTO jetbox.outbox (subject, payload) SELECT $1, '1' FROM generate_series(1, 3)`, i.prefix+".other")
	execute(t, i.db, `WITH m AS (INSERT INTO jetbox.outbox (subject, payload) SELECT $1, '1' FROM generate_series(1, 3) RETURNING message_id)
		SELECT jetbox.after(array_agg(message_id), $2, '{}') FROM m`, i.prefix+".jobs.member", i.prefix+".jobs.last")
	testenv.Eventually(t, "the relay to make the stream", func() bool { return one[int](t, i.db, `SELECT count(*) FROM jetbox.relay_batch`) > 0 })
	code, _, stderr := invoke(t, i.with(vars{"HTTP_ADDR": "127.0.0.1:0"}), "worker", "--until-empty")
	if code != exitOK || !strings.Contains(stderr, `"behind_dead_letters":2`) {
		t.Errorf("worker --until-empty = %d %s, want 0 and 2 messages behind a dead letter", code, stderr)
	}
	if n := one[int](t, i.db, `SELECT count(*) FROM jetbox.inbox WHERE subject LIKE '%.jobs.%'`); n != 5 {
		t.Errorf("%d messages are done, want 5", n)
	}
}

// The worker would run for days.
func TestWorker_EndsWhenTheNextAttemptIsFarAway(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	i := install(t, `
subjects:
  - {subject: PREFIX.ordered, ordered: true}
worker:
  retry_delay: 20m
  handlers:
    - {subject: PREFIX.*, sql: public.process, give_up_after: 3d}
`)
	execute(t, i.db, `CREATE FUNCTION public.process(m jetbox.message) RETURNS void LANGUAGE plpgsql AS $$
		BEGIN IF m.payload::text = '0' THEN RAISE EXCEPTION 'the provider is away'; END IF; END $$`)
	launch(t, i.with(nil), "relay")
	execute(t, i.db, `INSERT INTO jetbox.outbox (subject, key, payload) VALUES ($1, NULL, '0'), ($1, NULL, '1'), ($2, 'a', '0'), ($2, 'a', '1'), ($2, 'b', '1')`,
		i.prefix+".free", i.prefix+".ordered")
	testenv.Eventually(t, "the relay to make the stream", func() bool { return one[int](t, i.db, `SELECT count(*) FROM jetbox.relay_batch`) > 0 })
	code, _, stderr := invoke(t, i.with(vars{"HTTP_ADDR": "127.0.0.1:0"}), "worker", "--until-empty")
	if code != exitOK || !strings.Contains(stderr, `"for_their_next_attempt":3`) {
		t.Errorf("worker --until-empty = %d %s, want 0 and 3 messages that wait for their next attempt", code, stderr)
	}
	if n := one[int](t, i.db, `SELECT count(*) FROM jetbox.inbox`); n != 2 {
		t.Errorf("%d messages are done, want 2", n)
	}
	id := one[string](t, i.db, `SELECT message_id::text FROM jetbox.waiting WHERE subject = $1`, i.prefix+".free")
	_, stdout, _ := invoke(t, i.with(nil), "show", id)
	// The delay is a random time between 10 and 20 minutes, and a few seconds of it have passed.
	if !regexp.MustCompile(`It is waiting for attempt 2, in (9|1\d) min( \d+ s)?, at 20`).MatchString(stdout) {
		t.Errorf("show says %s, want when the next attempt is", stdout)
	}
	_, stdout, _ = invoke(t, i.with(nil), "status")
	if !regexp.MustCompile(`\s2\s+20\d\d-.*\s0\n`).MatchString(stdout) {
		t.Errorf("status says %s, want 2 that are retried and when the first is", stdout)
	}
}

func TestWorker_EndsWhenSomebodyHasPausedWhatIsLeft(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	for _, what := range []string{"relay", "consumer"} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			i := install(t, chainYAML)
			execute(t, i.db, chainSQL)
			launch(t, i.with(nil), "relay")
			v := i.with(vars{"HTTP_ADDR": "127.0.0.1:0"})
			execute(t, i.db, `INSERT INTO jetbox.outbox (subject, payload) VALUES ($1, '5')`, i.prefix+".quick")
			testenv.Eventually(t, "the relay to make the stream", func() bool { return one[int](t, i.db, `SELECT count(*) FROM jetbox.relay_batch`) > 0 })
			if code, _, stderr := invoke(t, v, "worker", "--until-empty"); code != exitOK { // makes the consumer
				t.Fatal(stderr)
			}
			if code, _, stderr := invoke(t, v, "pause", what); code != exitOK {
				t.Fatal(stderr)
			}
			execute(t, i.db, `INSERT INTO jetbox.outbox (subject, payload) VALUES ($1, '5')`, i.prefix+".quick")
			if code, _, stderr := invoke(t, v, "worker", "--until-empty"); code != exitOK || !strings.Contains(stderr, `"paused":1`) {
				t.Errorf("worker --until-empty = %d %s, want 0 and a message that is paused", code, stderr)
			}
		})
	}
}

// The worker's server has a JetStream of its own, in which nothing is.
func TestWorker_EndsWhenNoMessageIsLeftInAnotherDomain(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	port := testenv.FreePort(t)
	testenv.OwnNATS(t, func(o *server.Options) {
		o.JetStreamDomain, o.LeafNode.Host, o.LeafNode.Port = "hub", "127.0.0.1", port
	})
	leaf := testenv.OwnNATS(t, func(o *server.Options) {
		o.ServerName, o.JetStreamDomain = "leaf", "leaf"
		o.LeafNode.Remotes = []*server.RemoteLeafOpts{{URLs: []*url.URL{{Scheme: "nats", Host: "127.0.0.1:" + strconv.Itoa(port)}}}}
	})
	i := install(t, chainYAML)
	execute(t, i.db, chainSQL)
	v := i.with(vars{"NATS_URL": leaf.URL(), "NATS_DOMAIN": "hub", "HTTP_ADDR": "127.0.0.1:0"})
	launch(t, v, "relay")
	execute(t, i.db, `INSERT INTO jetbox.outbox (subject, payload) VALUES ($1, '5')`, i.prefix+".quick")
	testenv.Eventually(t, "the relay to make the stream", func() bool { return one[int](t, i.db, `SELECT count(*) FROM jetbox.relay_batch`) > 0 })
	code, _, stderr := invoke(t, v, "worker", "--until-empty")
	if n := one[int](t, i.db, `SELECT count(*) FROM jetbox.inbox`); code != exitOK || n != 1 || !strings.Contains(stderr, "no jobs are left") {
		t.Errorf("worker --until-empty = %d after %d messages: %s, want 0 after one", code, n, stderr)
	}
}
