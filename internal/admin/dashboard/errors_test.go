package dashboard_test

import (
	"html"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"testing"

	"github.com/jetboxhq/jetbox/internal/admin/api"
)

func TestDashboard_LinksEachGroupToExactlyItsLetters(t *testing.T) {
	t.Parallel()
	i := install(t)
	i.exec(`INSERT INTO jetbox.dead_letter (message_id, consumer, subject, payload, reason, error_type, errors)
		SELECT jetbox.uuidv7(), 'worker', 'jobs.a', '1', 'http app: answered 500', type, jsonb_build_array(jsonb_build_object('error', E'http app: answered 500\n' || body))
		FROM (VALUES ('', 'KeyError 1'), ('', 'KeyError 2'), ('HTTP 500', 'KeyError 3'), ('HTTP 500', 'TypeError')) v (type, body)`)
	i.exec(`INSERT INTO jetbox.failed_attempt (message_id, consumer, attempt, error, retry_at) VALUES ($1, 'worker', 1, 'no route', now() + interval '1 hour')`, i.enqueue("jobs.b", "1"))
	page := i.request("GET", "/dead-letters", nil).body
	var sizes []int
	for _, link := range regexp.MustCompile(`href="(dead-letters\?consumer[^"]*)"`).FindAllStringSubmatch(page, -1) {
		sizes = append(sizes, strings.Count(i.request("GET", "/"+html.UnescapeString(link[1]), nil).body, `type="checkbox"`))
	}
	if len(sizes) != 3 || sizes[0] != 2 || sizes[1] != 1 || sizes[2] != 1 || !strings.Contains(page, ">no route</a>") {
		t.Errorf("the groups list %v letters, want 2, 1 and 1, and a group for the retrying job:\n%s", sizes, page)
	}
}

func TestDashboard_PreviewsPayloadsOnlyForOperators(t *testing.T) {
	t.Parallel()
	i := install(t)
	id := query[string](i, `INSERT INTO jetbox.dead_letter (message_id, consumer, subject, payload, reason)
		VALUES (jetbox.uuidv7(), 'worker', 'jobs.a', '"secret"', 'no') RETURNING message_id::text`)
	i.exec(`GRANT SELECT ON jetbox.outbox TO jetbox_api`)             // without this privilege, the list of jobs has no previews for anyone
	for _, scope := range []string{api.ScopeOperate, api.ScopeRead} { // the second visitor must not get the first one's cached list
		token := "Cookie: jetbox_token=" + i.token(scope, api.ScopeRead, scope)
		for _, path := range []string{"/messages", "/dead-letters?all=1"} {
			if page := i.request("GET", path, nil, token).body; strings.Contains(page, "secret") != (scope == api.ScopeOperate) || !strings.Contains(page, ">"+id[28:]+"<") {
				t.Errorf("GET %s with scope %s, want a short ID, and a preview only for an operator:\n%s", path, scope, page)
			}
		}
	}
}

func TestDashboard_RedrivesACorrectedPayload(t *testing.T) {
	t.Parallel()
	i := install(t)
	id := query[string](i, `INSERT INTO jetbox.dead_letter (message_id, consumer, subject, payload, reason)
		VALUES (jetbox.uuidv7(), 'worker', 'jobs.a', '4711', 'no') RETURNING message_id::text`)
	if page := i.request("GET", "/messages/"+id, nil).body; !strings.Contains(page, ">4711</textarea>") {
		t.Errorf("the page has no form with the payload:\n%s", page)
	}
	for _, payload := range []string{"", "{"} {
		if got := i.request("POST", "/messages/"+id+"/correct", url.Values{"payload": {payload}}); got.code != http.StatusBadRequest {
			t.Errorf("POST %q = %d, want 400", payload, got.code)
		}
	}
	if got := i.request("POST", "/messages/"+id+"/correct", url.Values{"payload": {"{\r\n\"n\": 1.50}"}}); got.code != http.StatusSeeOther {
		t.Fatalf("POST = %d %s, want a redirect", got.code, got.body)
	}
	if got := query[string](i, `SELECT payload::text FROM jetbox.outbox`); got != `{"n":1.50}` {
		t.Errorf("the payload is %s, want the new one", got)
	}
}
