package integration_test

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/jetboxhq/jetbox/internal/host/process"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

const (
	// backlogSQL creates a handler that records the order of its jobs, and one that does nothing.
	backlogSQL = `
CREATE TABLE ran (place serial, n int);
CREATE FUNCTION report(m jetbox.message) RETURNS void LANGUAGE sql AS 'INSERT INTO ran (n) VALUES (m.payload::text::int)';
CREATE FUNCTION mail(m jetbox.message) RETURNS void LANGUAGE sql AS ''`
	reportsSQL  = `INSERT INTO jetbox.outbox (subject, key, payload) SELECT 'jobs.report', 'k', to_json(i) FROM generate_series($1::int, $2::int) i`
	reservedSQL = `SELECT coalesce(sum(n - sent), 0) FROM jetbox.reserve`
)

// startBounded starts jetbox up with a NATS server that holds 50 undelivered jobs per queue. Each call uses the same data directory.
func (l *lab) startBounded(name string, flags ...string) *process.Process {
	l.env = []string{"PGOPTIONS=-c jetbox.test_queue_bound=50"}
	return l.start("up", name, "", append(flags, "--data-dir", filepath.Join(l.dir, "data"))...)
}

// onEmbedded runs a command against the lab's jetbox up, and returns its output.
func (l *lab) onEmbedded(args ...string) string {
	l.t.Helper()
	cmd := exec.CommandContext(l.t.Context(), l.jetbox(), args...)
	cmd.Env = append(os.Environ(), "DATABASE_URL="+l.url, "NATS_URL=", "JETBOX_CONFIG="+filepath.Join(l.dir, "jetbox.yaml"))
	out, err := cmd.Output()
	if err != nil {
		l.t.Fatalf("jetbox %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return string(out)
}

func TestUpgrade_AndRollbackKeepABacklogInOrder(t *testing.T) {
	t.Parallel()
	releases := testenv.Releases(t, "..")
	last := newBareLab(t)
	next := *last
	last.binary = buildRelease(t, releases[len(releases)-1])
	last.exec(`DROP SCHEMA jetbox CASCADE`)
	last.verb("migrate", "up")
	last.exec(backlogSQL)
	last.write(`{relay: {lease: 1s}, worker: {subjects: [jobs.mail], handlers: [{subject: jobs.mail, sql: public.mail}]}}`)
	const jobs = 150 // a worker runs a key's jobs in the order of the stream, unless it receives very many of them at once
	for i, l := range []*lab{last, &next, last, &next} {
		if i == 1 {
			next.verb("migrate", "up")
		}
		l.exec(reportsSQL, i*jobs+1, (i+1)*jobs)
		l.exec(`SELECT jetbox.enqueue('jobs.mail', '1')`)
		p := l.startBounded(fmt.Sprint("up-", i))
		l.eventually(i+1, `SELECT count(*) FROM jetbox.inbox`)
		if l == &next {
			l.eventually(jobs, `SELECT least((`+reservedSQL+`), $1)`, jobs)
		}
		l.end(p) // the next process keeps the stream, which it would not do after a crash
	}
	last.exec(reportsSQL, 4*jobs+1, 5*jobs)
	last.write(`worker: {handlers: [{subject: jobs.report, sql: public.report}]}`)
	last.startBounded("up-4")
	last.eventually(5*jobs, `SELECT count(*) FROM ran`)
	const jumpsSQL = `SELECT ARRAY (SELECT before || ' to ' || n FROM (SELECT n, lag(n, 1, 0) OVER (ORDER BY place) AS before FROM ran) r WHERE n <> before + 1)`
	if jumps := testenv.Value[[]string](t, last.db, jumpsSQL); len(jumps) > 0 {
		t.Errorf("the jobs ran out of order, with jumps from %q", jumps)
	}
}

func TestBacklog_CountsAsWaitingInItsQueueAndCanBeCancelled(t *testing.T) {
	t.Parallel()
	l := newBareLab(t)
	l.exec(backlogSQL)
	proceed := filepath.Join(l.dir, "proceed")
	l.write(`worker: {queues: {bulk: {calls: 2}}, handlers: [{subject: jobs.mail, sql: public.mail},
		{subject: jobs.report, queue: bulk, timeout: 10m, exec: [sh, -c, 'until [ -e ` + proceed + ` ]; do sleep 0.2; done']}]}`)
	address := fmt.Sprint("127.0.0.1:", testenv.FreePort(t))
	l.startBounded("up", "--http-addr", address)
	l.eventually(2, `SELECT count(*) FROM jetbox.consumer`)
	l.exec(reportsSQL, 1, 300)
	l.exec(`SELECT jetbox.enqueue('jobs.mail', '1')`)
	l.eventually(1, `SELECT count(*) FROM jetbox.inbox`)
	testenv.Eventually(t, "status to count the backlog", func() bool {
		var status struct {
			Pending int
			Jobs    struct{ Waiting, Running int }
			Queues  []struct {
				Waiting  int
				InFlight int `json:"in_flight"`
			}
		}
		if err := json.Unmarshal([]byte(l.onEmbedded("status", "--json")), &status); err != nil {
			t.Fatal(err)
		}
		return status.Pending == 0 && status.Jobs.Waiting+status.Jobs.Running == 300 && status.Queues[0].Waiting+status.Queues[0].InFlight == 300
	})
	pending := regexp.MustCompile(`(?m)^jetstream_consumer_num_pending\{consumer="[^"]*bulk.*\} 2\d\d$`)
	testenv.Eventually(t, "the metrics to count the backlog", func() bool {
		request, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+address+"/metrics", nil) // the URL is valid
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		text, err := io.ReadAll(response.Body)
		return err == nil && pending.Match(text)
	})
	id := testenv.Value[string](t, l.db, `SELECT message_id::text FROM jetbox.outbox WHERE payload::text = '300'`)
	if got := l.onEmbedded("show", id); !strings.Contains(got, "behind the backlog of its queue") || strings.Contains(got, "relay") {
		t.Errorf("show does not say that the job is waiting in its queue:\n%s", got)
	}
	l.exec(`SELECT jetbox.cancel(message_id) FROM jetbox.outbox WHERE payload::text::int > 100`)
	if err := os.WriteFile(proceed, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	l.eventually(0, reservedSQL)
	l.eventually(100, `SELECT count(*) FROM jetbox.inbox WHERE subject = 'jobs.report' AND ended_as IS NULL`)
	l.eventually(200, `SELECT count(DISTINCT message_id) FROM jetbox.inbox WHERE cancelled`)
}
