package api_test

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/internal/admin/api"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

const listenersSQL = `INSERT INTO jetbox.listener (subject, pattern, program) VALUES ('jobs.mail', 'orders.placed', 'shop'), ('jobs.search', 'orders.>', 'shop')`

func TestReadScope_FindsTheJobsOfAnEventWithoutSeeingItsContent(t *testing.T) {
	t.Parallel()
	const event = "5e1f0000-0000-4000-8000-000000000001"
	s := serve(t, api.Config{})
	s.execute(listenersSQL + `; SELECT jetbox.publish('orders.placed', '"secret"', headers => '{"Token": "secret"}', message_id => '` + event + `');
		SELECT jetbox.publish('orders.paid', '1'), jetbox.enqueue('jobs.mail', '1')`)
	reader := "Bearer " + s.token(s.operator(), "reader", api.ScopeRead, time.Hour)
	for _, value := range []string{event, "orders.placed"} {
		if got := s.as(reader, "GET", "/jobs?event="+value); strings.Count(got.body, `"state":"waiting"`) != 2 || strings.Contains(got.body, "secret") {
			t.Errorf("GET /jobs?event=%s = %d %s, want two jobs without payloads", value, got.code, got.body)
		}
	}
	mail := testenv.Value[string](t, s.db, `SELECT jetbox.event_job_id($1, 'orders.placed', 'jobs.mail')::text`, event)
	got := s.as(reader, "GET", "/jobs/"+mail+"?related=true")
	for _, want := range []string{`"event":{"id":"` + event + `","subject":"orders.placed"}`, `"subject":"jobs.search","state":"waiting"`} {
		if !strings.Contains(got.body, want) || strings.Contains(got.body, "secret") {
			t.Errorf("the job = %d %s, want %s and no other header", got.code, got.body, want)
		}
	}
}

func TestEventFilter_IsHonoredOrRefusedByEachEndpoint(t *testing.T) {
	t.Parallel()
	s := open(t)
	s.execute(listenersSQL + `; SELECT jetbox.publish('orders.placed', '1'); SELECT jetbox.enqueue('jobs.mail', '1')`)
	const body = `{"event": "orders.placed"}`
	if got := s.do("POST", "/jobs/cancel", body); !strings.Contains(got.body, `"messages":2`) {
		t.Errorf("POST /jobs/cancel = %d %s, want two jobs", got.code, got.body)
	}
	for _, got := range []answer{s.do("POST", "/dead/redrive", body), s.do("GET", "/dead?event=orders.placed", "")} {
		if got.code/100 != 4 {
			t.Errorf("a request for dead letters = %d %s, want it to be refused", got.code, got.body)
		}
	}
}

func TestListListeners_ShowsAReaderWhoListensToWhat(t *testing.T) {
	t.Parallel()
	s := serve(t, api.Config{})
	conn := s.operator()
	reader := "Bearer " + s.token(conn, "reader", api.ScopeRead, time.Hour)
	if got := s.as(reader, "GET", "/listeners"); strings.TrimSpace(got.body) != `{"listeners":[]}` {
		t.Errorf("without listeners = %d %s, want an empty list", got.code, got.body)
	}
	s.execute(listenersSQL)
	const want = `{"subject":"jobs.mail","pattern":"orders.placed","programs":["shop"],"state":"no_handler","description":"no known process`
	if got := s.as(reader, "GET", "/listeners"); !strings.Contains(got.body, want) {
		t.Errorf("GET /listeners = %d %s, want %s", got.code, got.body, want)
	}
	if got := s.as("Bearer "+s.token(conn, "producer", api.ScopeProduce, time.Hour), "GET", "/listeners"); got.code != http.StatusForbidden {
		t.Errorf("with the scope produce = %d %s, want 403", got.code, got.body)
	}
}
