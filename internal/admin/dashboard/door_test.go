package dashboard_test

import (
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/admin/api"
	"github.com/jetboxhq/jetbox/internal/admin/dashboard"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func escaped(text string) string { return url.QueryEscape(text) }

// changes returns the paths of all POST routes, with id as the message ID.
func (i *installation) changes(id uuid.UUID) (list []string) {
	for _, pattern := range i.pages.Patterns() {
		if path, changes := strings.CutPrefix(pattern, "POST "); changes {
			list = append(list, strings.ReplaceAll(path, "{id}", id.String()))
		}
	}
	return list
}

// populated fills the tables with sample data, and returns the paths of the pages that display it.
func (i *installation) populated() []string {
	i.t.Helper()
	i.relay()
	i.worker()
	done, failed := i.enqueue("jobs.echo", `{"text": "`+strings.Repeat("long", 100)+`"}`), i.enqueue("jobs.invoice", `{}`)
	dead := i.enqueue("jobs.report", `"`+strings.Repeat("x", 120)+`"`)
	i.exec(`SELECT jetbox.every('nightly', '0 3 * * *', 'jobs.report', '{}', time_zone => 'Europe/Berlin')`)
	i.exec(`SELECT jetbox.schedule('jobs.a-subject-as-long-as-nobody-wants-it-but-everybody-may-write-it-because-the-limit-is-two-hundred-bytes.with.more.tokens', '{}', run_at => now() + interval '1 hour')`)
	fromEvent := i.publish()
	i.until(done, "done")
	i.until(dead, "dead")
	i.exec(`INSERT INTO jetbox.running (message_id, consumer, subject, worker, attempt, expires_at, percent, note)
		VALUES ($1, 'worker', 'jobs.invoice', 'api-2/17', 2, now() + interval '1 hour', 40, $2)`, failed, strings.Repeat("pages", 40))
	return []string{
		"/", "/messages", "/messages?state=waiting&subject=jobs.>", "/messages/cancel?subject=jobs.>", "/messages/" + done.String(), "/messages/" + failed.String(), "/messages/" + dead.String(),
		"/dead-letters", "/dead-letters?all=1", "/dead-letters/redrive?subject=jobs.report", "/schedules", "/workers", "/docs", "/messages/" + fromEvent,
		"/history?period=hour&at=" + time.Now().UTC().Truncate(time.Minute).Format(time.RFC3339),
	}
}

func TestDashboard_RefusesWhatAnotherSiteSends(t *testing.T) {
	t.Parallel()
	i := install(t)
	id := i.enqueue("jobs.echo", `{}`)
	for _, path := range i.changes(id) {
		for _, from := range [][]string{{"Sec-Fetch-Site: cross-site"}, {"Origin: https://evil.example"}, {"Host: evil.example"}} {
			if got := i.request("POST", path, nil, from...); got.code != http.StatusForbidden {
				t.Errorf("POST %s with %s = %d, want 403", path, from, got.code)
			}
		}
	}
	if n := query[int](i, `SELECT count(*) FROM jetbox.operator_action`); n > 0 {
		t.Errorf("%d actions are in the audit, want none", n)
	}
}

func TestDashboard_AcceptsTheBearerTokenOfALoginProxy(t *testing.T) {
	t.Parallel()
	i := install(t)
	token := i.token("proxy", api.ScopeRead)
	for want, headers := range map[int][]string{
		http.StatusOK:           {"Authorization: Bearer " + token},
		http.StatusUnauthorized: {"Authorization: Bearer " + token + "x", "Cookie: jetbox_token=" + token},
	} {
		if got := i.request("GET", "/schedules", nil, headers...); got.code != want {
			t.Errorf("GET /schedules = %d, want %d", got.code, want)
		}
	}
	if got := i.request("GET", "/schedules", nil, "Authorization: Bearer of-the-proxy-itself", "Cookie: jetbox_token="+token); got.code != http.StatusOK {
		t.Errorf("GET /schedules with a cookie and a foreign bearer token = %d, want 200", got.code)
	}
}

func TestDashboard_ShowsASubscriptionAndItsGap(t *testing.T) {
	t.Parallel()
	i := install(t)
	testenv.Exec(t, i.db, `INSERT INTO jetbox.subscription (stream, incarnation, complete_until, gap_until) VALUES ('ORDERS', 1, now() - interval '1 hour', now())`)
	testenv.Eventually(t, "the gap on the first page", func() bool {
		return strings.Contains(i.request("GET", "/", nil).body, "jetbox subscription accept-gap ORDERS")
	})
}

func TestDashboard_NeedsATokenOnceThereIsOne(t *testing.T) {
	t.Parallel()
	i := install(t)
	id := i.enqueue("jobs.echo", `{}`)
	producer := "Cookie: jetbox_token=" + i.token("producer", api.ScopeProduce)
	for _, path := range []string{"/", "/messages", "/messages/" + id.String(), "/dead-letters", "/history", "/schedules", "/workers", "/nothing"} {
		if got := i.request("GET", path, nil); got.code != http.StatusUnauthorized || strings.Contains(got.body, "jobs.echo") {
			t.Errorf("GET %s = %d, want 401 and the login page", path, got.code)
		}
		if got := i.request("GET", path, nil, producer); got.code != http.StatusForbidden {
			t.Errorf("GET %s without the scope read = %d, want 403", path, got.code)
		}
	}
	for _, path := range i.changes(id) {
		if got := i.request("POST", path, nil); got.code != http.StatusUnauthorized {
			t.Errorf("POST %s = %d, want 401", path, got.code)
		}
	}
}

func TestDashboard_TellsAPersonWhatToDoIfPostgresIsAway(t *testing.T) {
	t.Parallel()
	i := &installation{t: t, db: testenv.Database(t), broker: testenv.OwnNATS(t)}
	db := i.as("jetbox_api")
	i.serve(db)
	db.Close()
	if got := i.request("GET", "/", nil); got.code != http.StatusServiceUnavailable || !strings.Contains(got.body, "jetbox status") || strings.Contains(got.body, "Idempotency-Key") {
		t.Errorf("GET / = %d %s, want 503 and a next step", got.code, got.body)
	}
}

func TestDashboard_IgnoresAnotherJetboxsCookieWhereItHasNoTokens(t *testing.T) {
	t.Parallel()
	i := install(t)
	const foreign = "Cookie: jetbox_token=jetbox_of_another"
	if got := i.request("GET", "/workers", nil, foreign); got.code != http.StatusOK {
		t.Errorf("GET = %d, want 200", got.code)
	}
	i.token("reader", api.ScopeRead)
	if got := i.request("GET", "/workers", nil, foreign); got.code != http.StatusUnauthorized {
		t.Errorf("GET once there is a token = %d, want 401", got.code)
	}
}

func TestDocs_AreNoWrongToken(t *testing.T) {
	t.Parallel()
	i := install(t)
	reader := i.token("reader", api.ScopeRead)
	for range 30 {
		i.request("GET", "/docs", nil)
	}
	if got := i.request("GET", "/jobs/x", nil, "Authorization: Bearer "+reader); got.code != http.StatusNotFound {
		t.Errorf("GET with a good token = %d, want 404", got.code)
	}
}

// A browser does not send a SameSite=Strict cookie when it follows a link from another site, such as a chat. The page must
// therefore reload itself once.
func TestDashboard_OpensALinkFromAnotherSiteForWhoIsLoggedIn(t *testing.T) {
	t.Parallel()
	i := install(t)
	reader := i.token("reader", api.ScopeRead)
	const again = `http-equiv="refresh"`
	if got := i.request("GET", "/workers", nil, "Sec-Fetch-Site: cross-site"); !strings.Contains(got.body, again) {
		t.Errorf("GET from another site = %d, want a page that opens itself again", got.code)
	}
	if got := i.request("GET", "/workers", nil, "Sec-Fetch-Site: same-origin"); strings.Contains(got.body, again) {
		t.Error("the login page opens itself for ever")
	}
	got := i.request("POST", "/login", url.Values{"token": {reader}, "to": {"messages?state=dead"}})
	cookie := got.header.Get("Set-Cookie")
	if got.code != http.StatusSeeOther || got.header.Get("Location") != "./messages?state=dead" ||
		!strings.Contains(cookie, "HttpOnly") || !strings.Contains(cookie, "SameSite=Strict") || strings.Contains(cookie, "Path") {
		t.Errorf("login = %d to %s with %s", got.code, got.header.Get("Location"), cookie)
	}
	for _, to := range []string{"https://evil.example", "//evil.example", "/\\evil.example", "../x", "javascript:alert(1)"} {
		if got := i.request("POST", "/login", url.Values{"token": {reader}, "to": {to}}); got.header.Get("Location") != "./" {
			t.Errorf("login leads to %q", got.header.Get("Location"))
		}
	}
}

func TestDashboard_AllowsNoForeignPartAndNoFrame(t *testing.T) {
	t.Parallel()
	i := install(t)
	for _, path := range []string{"/", "/messages", "/login", "/docs", "/nothing", "/assets/dashboard.js"} {
		got := i.request("GET", path, nil)
		policy := got.header.Get("Content-Security-Policy")
		if !strings.Contains(policy, "default-src 'none'") || !strings.Contains(policy, "frame-ancestors 'none'") ||
			strings.Contains(policy, "unsafe") || got.header.Get("X-Frame-Options") != "DENY" {
			t.Errorf("GET %s: %s", path, policy)
		}
	}
}

func TestDashboard_HidesPayloadsWhereItIsTold(t *testing.T) {
	t.Parallel()
	i := install(t, func(c *dashboard.Config) { c.HidePayloads = true })
	i.relay()
	i.worker()
	done, dead := i.enqueue("jobs.echo", `"secret"`), i.enqueue("jobs.report", `{"secret": 1}`)
	i.until(done, "done")
	i.until(dead, "dead")
	for _, id := range []uuid.UUID{done, dead} {
		if got := i.request("GET", "/messages/"+id.String(), nil); got.code != http.StatusOK || strings.Contains(got.body, "secret") || !strings.Contains(got.body, "Payloads are hidden") {
			t.Errorf("GET = %d %s, want no payload and no result", got.code, got.body)
		}
		if got := i.request("GET", "/messages/"+id.String()+"/payload", nil); got.code != http.StatusForbidden || strings.Contains(got.body, "secret") {
			t.Errorf("GET payload = %d, want 403", got.code)
		}
	}
}

// A proxy may strip a path prefix, so all URLs in a page must be relative.
func TestDashboard_WorksUnderAPrefix(t *testing.T) {
	t.Parallel()
	i := install(t)
	id := i.enqueue("jobs.echo", `{}`)
	for page, want := range map[string]string{"": `href="./workers"`, "messages/" + id.String(): `href="../workers"`, "dead-letters/redrive": `href="../workers"`} {
		if got := i.request("GET", "/under/a/prefix/"+page, nil); got.code != http.StatusOK || !strings.Contains(got.body, want) || strings.Contains(got.body, `="/`) {
			t.Errorf("GET %s = %d, want links like %s alone:\n%s", page, got.code, want, got.body)
		}
	}
	if got := i.request("POST", "/under/a/prefix/messages/"+id.String()+"/cancel", nil); got.header.Get("Location") != "../"+id.String() {
		t.Errorf("cancel leads to %s", got.header.Get("Location"))
	}
}

// The dashboard's connection pool has the privileges of jetbox_api, which is not allowed to read payloads.
func TestDashboard_DoesItsWorkWithTheRightsOfItsRole(t *testing.T) {
	t.Parallel()
	i := install(t)
	for _, path := range i.populated() {
		if got := i.request("GET", path, nil); got.code != http.StatusOK {
			t.Errorf("GET %s = %d %s", path, got.code, got.body)
		}
	}
	queued, dead := i.enqueue("jobs.invoice", `"secret"`), query[uuid.UUID](i, `SELECT message_id FROM jetbox.dead_letter`)
	if got := i.request("GET", "/messages/"+queued.String(), nil); !strings.Contains(got.body, "does not have permission to read payloads") || strings.Contains(got.body, "secret") {
		t.Errorf("GET = %s, want the reason why there is no payload", got.body)
	}
	later := func() string {
		return query[uuid.UUID](i, `SELECT jetbox.schedule('jobs.echo', '{}', run_at => now() + interval '1 hour')`).String()
	}
	for _, act := range []struct {
		path string
		form url.Values
	}{
		{"/messages/" + queued.String() + "/cancel", nil},
		{"/messages/" + later() + "/cancel", nil},
		{"/messages/" + later() + "/run", nil},
		{"/messages/" + dead.String() + "/redrive", nil},
		{"/schedules/nightly/run", nil},
		{"/schedules/nightly/pause", nil},
		{"/schedules/nightly/resume", nil},
		{"/schedules/nightly/cancel", nil},
		{"/pause", url.Values{"for": {"10m"}}},
		{"/resume", nil},
		{"/pause", url.Values{"stream": {"JOBS"}, "consumer": {"worker"}}},
		{"/resume", url.Values{"stream": {"JOBS"}, "consumer": {"worker"}}},
	} {
		if got := i.request("POST", act.path, act.form); got.code != http.StatusSeeOther {
			t.Errorf("POST %s = %d %s", act.path, got.code, got.body)
		}
	}
	if got := query[string](i, `SELECT string_agg(action, ', ' ORDER BY id) FROM jetbox.operator_action WHERE actor = 'anonymous'`); got != "cancel, cancel, run now, redrive, run now, pause, resume, cancel, pause, resume, pause, resume" {
		t.Errorf("the audit says %s", got)
	}
}

// The ID of a message that is scheduled for next month contains a timestamp for which the inbox has no partition yet.
func TestDashboard_RunsAMessageOfNextMonthNow(t *testing.T) {
	t.Parallel()
	i := install(t)
	i.relay()
	i.worker()
	id := query[uuid.UUID](i, `SELECT jetbox.schedule('jobs.echo', '{}', run_at => now() + interval '30 days')`)
	got := i.request("POST", "/messages/"+id.String()+"/run", nil)
	if to := got.header.Get("Location"); to != "../"+id.String() {
		t.Fatalf("run = %d to %s, want the message's own page", got.code, to)
	}
	i.until(id, "done")
}

// Without the operator's action, the message's next attempt would be a minute away.
func TestDashboard_TriesAMessageNow(t *testing.T) {
	t.Parallel()
	i := install(t)
	i.relay()
	i.worker()
	id := i.enqueue("jobs.invoice", `{}`)
	attempts := func(want int) {
		t.Helper()
		testenv.Eventually(t, "the attempt", func() bool { return query[int](i, `SELECT count(*) FROM jetbox.failed_attempt`) == want })
	}
	attempts(1)
	if got := i.request("POST", "/messages/"+id.String()+"/try", nil); got.code != http.StatusSeeOther {
		t.Fatalf("try = %d %s", got.code, got.body)
	}
	attempts(2)
	done := i.enqueue("jobs.echo", `{}`)
	i.until(done, "done")
	if got := i.request("POST", "/messages/"+done.String()+"/try", nil); got.code != http.StatusConflict {
		t.Errorf("try what is done = %d, want 409", got.code)
	}
}
