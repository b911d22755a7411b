package dashboard_test

import (
	"encoding/json"
	"html"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/job/progress"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

var tries = regexp.MustCompile(`(?s)class="try">(.*?)</pre>\s*<pre [^>]*><span>(\d+)</span>`)

// Users copy commands from the documentation page, so each example command must work as described.
func TestDocs_HaveExamplesThatWork(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("curl"); err != nil {
		t.Skip("the examples need curl")
	}
	i := install(t)
	i.relay()
	i.worker()
	page := i.request("GET", "/docs", nil)
	examples := tries.FindAllStringSubmatch(page.body, -1)
	if n := len(i.operations()); len(examples) != n {
		t.Fatalf("the page has %d examples, want one for each of %d operations", len(examples), n)
	}
	for _, e := range examples {
		id := i.enqueue("jobs.report", `"x"`) // fails permanently
		i.until(id, "dead")
		answers := strings.Contains(e[1], "RESULT_TOKEN")
		if strings.Contains(e[1], "DELETE") || strings.Contains(e[1], "progress") || answers {
			id = query[uuid.UUID](i, `SELECT jetbox.schedule('jobs.echo', '{}', run_at => now() + interval '1 hour')`)
		}
		if answers {
			i.exec(`INSERT INTO jetbox.awaited (message_id, consumer, subject, attempt, until) VALUES ($1, 'worker', 'jobs.echo', 1, now() + interval '1 hour')`, id)
		}
		command := strings.ReplaceAll(html.UnescapeString(e[1]), "/ID", "/"+id.String())
		cmd := exec.CommandContext(t.Context(), "sh", "-c", command+` -s -o /dev/null -w '%{http_code}'`)
		key := query[[]byte](i, progress.KeySQL)
		cmd.Env = append(os.Environ(), "JETBOX_PROGRESS_TOKEN="+progress.Token(key, "worker", id), "JETBOX_RESULT_TOKEN="+progress.ResultToken(key, "worker", id))
		out, err := cmd.Output()
		if err != nil || string(out) != e[2] {
			t.Errorf("%s = %s, %v, want %s", command, out, err, e[2])
		}
	}
}

// operations returns the IDs of the operations in the API's OpenAPI document.
func (i *installation) operations() (ids []string) {
	i.t.Helper()
	var doc struct {
		Paths map[string]map[string]struct{ OperationID string }
	}
	if err := json.Unmarshal([]byte(i.request("GET", "/openapi.json", nil).body), &doc); err != nil {
		i.t.Fatal(err)
	}
	for _, path := range doc.Paths {
		for _, op := range path {
			ids = append(ids, op.OperationID)
		}
	}
	return ids
}

func TestJob_SaysWhatItWaitsFor(t *testing.T) {
	t.Parallel()
	i := install(t)
	id := i.enqueue("jobs.invoice", `{}`)
	says := func(want string) {
		t.Helper()
		testenv.Eventually(t, want, func() bool {
			return strings.Contains(i.request("GET", "/jobs/"+id.String(), nil).body, want)
		})
	}
	says(`"next":{"for":"a relay (none is running)"}`)
	i.relay()
	says(`"next":{"for":"a consumer (none matches jobs.invoice)"}`)
	i.worker()
	says(`"next":{"for":"attempt 2 of 5","at":"20`)
}
