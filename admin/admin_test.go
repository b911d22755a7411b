package admin_test

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/admin"
	"github.com/jetboxhq/jetbox/embedded"
	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestMain(m *testing.M) { testenv.Main(m) }

var users = map[string]admin.User{"operator": {Name: "operator", Produce: true, Operate: true}, "viewer": {Name: "viewer"}}

// site is an application that serves the dashboard under a prefix. Its only handler fails every message.
type site struct {
	t   *testing.T
	db  *pgxpool.Pool
	url string
}

// wrapped is the writer of a typical middleware. It can flush, but has no Unwrap method, so it does not support deadlines.
type wrapped struct{ http.ResponseWriter }

func (w wrapped) Flush() { _ = http.NewResponseController(w.ResponseWriter).Flush() }

func newSite(t *testing.T, strip string, readOnly bool) site {
	t.Helper()
	db, log := testenv.Database(t), slog.New(slog.DiscardHandler)
	app, err := embedded.New(db, embedded.Config{Dir: t.TempDir(), Logger: log},
		inbox.On("jobs.a", func(context.Context, inbox.Message[string]) (any, error) { return nil, inbox.Permanent(nil) }))
	if err != nil {
		t.Fatal(err)
	}
	testenv.Start(t, app.Run)
	h, err := admin.New(db, admin.Config{ReadOnly: readOnly, Logger: log, User: func(r *http.Request) admin.User { return users[r.Header.Get("User")] }})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(h.Close)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { http.StripPrefix(strip, h).ServeHTTP(wrapped{w}, r) }))
	t.Cleanup(server.Close)
	return site{t, db, server.URL + "/admin/jobs"}
}

func (s site) do(user, method, path, body string, header ...string) (*http.Response, string) {
	s.t.Helper()
	r, err := http.NewRequestWithContext(s.t.Context(), method, s.url+path, strings.NewReader(body))
	if err != nil {
		s.t.Fatal(err)
	}
	r.Header.Set("User", user)
	r.Header.Set("Content-Type", "application/json")
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	response, err := http.DefaultClient.Do(r)
	if err != nil {
		s.t.Fatal(err)
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		s.t.Fatal(err)
	}
	return response, string(text)
}

func (s site) deadLetter() (id string) {
	s.t.Helper()
	testenv.Exec(s.t, s.db, `INSERT INTO jetbox.outbox (subject, payload) VALUES ('jobs.a', '"confidential"')`)
	testenv.Eventually(s.t, "a dead letter", func() bool { return testenv.Value[int](s.t, s.db, `SELECT count(*) FROM jetbox.dead_letter`) == 1 })
	return testenv.Value[string](s.t, s.db, `SELECT message_id::text FROM jetbox.dead_letter`)
}

func TestHandler_AppliesTheApplicationsPermissionsAndAuditsItsUser(t *testing.T) {
	t.Parallel()
	s := newSite(t, "/admin/jobs", false)
	id := s.deadLetter()
	for user, sees := range map[string]bool{"": false, "viewer": false, "operator": true} {
		if _, page := s.do(user, "GET", "/messages/"+id, ""); strings.Contains(page, "confidential") != sees || strings.Contains(page, "Log out") {
			t.Errorf("user %q should see the payload: %v, and no button to log out, in:\n%s", user, sees, page)
		}
	}
	for _, path := range []string{"/messages/" + id + "/discard", "/dead/" + id + "/redrive", "/jobs"} {
		for _, user := range []string{"", "viewer"} {
			if r, _ := s.do(user, "POST", path, `{}`); r.StatusCode != http.StatusForbidden {
				t.Errorf("POST %s as %q = %d, want 403", path, user, r.StatusCode)
			}
		}
		if r, _ := s.do("operator", "POST", path, `{}`, "Sec-Fetch-Site", "cross-site"); r.StatusCode != http.StatusForbidden {
			t.Errorf("POST %s from another site = %d, want 403", path, r.StatusCode)
		}
	}
	if r, page := s.do("operator", "POST", "/messages/"+id+"/discard", ""); r.StatusCode != http.StatusOK {
		t.Fatalf("discard = %d: %s", r.StatusCode, page)
	}
	if actor := testenv.Value[string](t, s.db, `SELECT actor FROM jetbox.operator_action WHERE action = 'discard'`); actor != "operator" {
		t.Errorf("the audit log names %q, want operator", actor)
	}
}

func TestHandler_ChangesNothingIfItIsReadOnly(t *testing.T) {
	t.Parallel()
	s := newSite(t, "/admin/jobs", true)
	id := s.deadLetter()
	if r, page := s.do("operator", "GET", "/messages/"+id, ""); r.StatusCode != http.StatusOK || strings.Contains(page, "Discard") {
		t.Errorf("the page has status %d, want 200 and no button to discard:\n%s", r.StatusCode, page)
	}
	for _, path := range []string{"/messages/" + id + "/discard", "/jobs", "/jobs/" + id + "/result"} {
		if r, _ := s.do("operator", "POST", path, `{}`); r.StatusCode != http.StatusForbidden {
			t.Errorf("POST %s = %d, want 403", path, r.StatusCode)
		}
	}
}

func TestHandler_KeepsItsAddressesUnderThePrefix(t *testing.T) {
	t.Parallel()
	for strip, start := range map[string]string{"/admin/jobs": "", "/admin/jobs/": "/"} {
		s := newSite(t, strip, false)
		if r, _ := s.do("viewer", "GET", start, ""); r.StatusCode != http.StatusOK || r.Request.URL.Path != "/admin/jobs/" {
			t.Errorf("the first page has status %d at %s, want 200 at /admin/jobs/", r.StatusCode, r.Request.URL.Path)
		}
		r, text := s.do("operator", "POST", "/jobs", `{"subject": "jobs.a", "payload": "x"}`)
		if at, err := r.Location(); err != nil || !strings.HasPrefix(at.Path, "/admin/jobs/jobs/") {
			t.Errorf("the new job is at %v (%v), want it under the prefix: %s", at, err, text)
		}
	}
}

func TestHandler_StreamsEventsBehindAMiddleware(t *testing.T) {
	t.Parallel()
	s := newSite(t, "/admin/jobs", false)
	if _, body := s.do("viewer", http.MethodGet, "/jobs/"+s.deadLetter()+"/events", ""); !strings.Contains(body, "event: status") {
		t.Errorf("the event stream is %q, want the job's status", body)
	}
}
