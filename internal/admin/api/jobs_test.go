package api_test

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/internal/admin/api"
)

const fiveJobsSQL = `INSERT INTO jetbox.outbox (subject, key, payload) SELECT 'jobs.a', 'k' || n % 2, json_build_object('order', n) FROM generate_series(1, 5) n`

func TestListJobs_PagesThroughTheMatches(t *testing.T) {
	t.Parallel()
	s := open(t)
	s.execute(fiveJobsSQL)
	first := s.do("GET", "/jobs?key=k1&status=waiting&limit=2", "")
	second := s.do("GET", "/jobs?key=k1&status=waiting&limit=2&cursor="+first.field("next"), "")
	if strings.Count(first.body, `"jobs.a"`) != 2 || strings.Count(second.body, `"jobs.a"`) != 1 || strings.Contains(second.body, `"next"`) {
		t.Errorf("pages = %s and %s, want two jobs and then the last one", first.body, second.body)
	}
	for _, query := range []string{"cursor=x", "subject=a..b", "payload=order", "status=failed"} {
		if got := s.do("GET", "/jobs?"+query, ""); got.code != http.StatusUnprocessableEntity {
			t.Errorf("GET /jobs?%s = %d %s, want 422", query, got.code, got.body)
		}
	}
}

func TestListJobs_FiltersByPayloadOnlyForThoseWhoMayReadIt(t *testing.T) {
	t.Parallel()
	s := serve(t, api.Config{})
	s.execute(fiveJobsSQL + `; GRANT SELECT ON jetbox.outbox, jetbox.waiting, jetbox.scheduled, jetbox.awaited, jetbox.postponed TO jetbox_api`)
	conn := s.operator()
	const path = "/jobs?payload=order%3D4"
	if got := s.as("Bearer "+s.token(conn, "reader", api.ScopeRead, time.Hour), "GET", path); got.code != http.StatusForbidden {
		t.Errorf("with the scope read = %d %s, want 403", got.code, got.body)
	}
	if got := s.as("Bearer "+s.token(conn, "operator", api.ScopeOperate, time.Hour), "GET", path); strings.Count(got.body, `"jobs.a"`) != 1 {
		t.Errorf("with the scope operate = %d %s, want one job", got.code, got.body)
	}
	if got := serve(t, api.Config{Open: true, HidePayloads: true}).do("GET", path, ""); got.code != http.StatusForbidden {
		t.Errorf("with hidden payloads = %d %s, want 403", got.code, got.body)
	}
}

func TestCancelJobs_NeedsAnExplicitSelection(t *testing.T) {
	t.Parallel()
	s := open(t)
	s.execute(fiveJobsSQL)
	for _, body := range []string{`{}`, `{"subject": "jobs.a", "key": ""}`, `{"kye": "k1"}`, `{"subject": "jobs.a", "until": "0001-01-01T00:00:00Z"}`} {
		if got := s.do("POST", "/jobs/cancel", body); got.code/100 != 4 {
			t.Errorf("%s = %d %s, want it to be refused", body, got.code, got.body)
		}
	}
	for _, c := range [][2]string{{`{"all": true, "dry_run": true}`, `"messages":5`}, {`{"key": "k1"}`, `"messages":3`}, {`{"all": true}`, `"messages":2`}} {
		if got := s.do("POST", "/jobs/cancel", c[0]); !strings.Contains(got.body, c[1]) {
			t.Errorf("%s = %d %s, want %s", c[0], got.code, got.body, c[1])
		}
	}
}
