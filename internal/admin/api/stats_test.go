package api_test

import (
	"net/http"
	"strings"
	"testing"
)

func TestStats_HaveTheTotalsOfAllHandlersAndTheStepsOfOne(t *testing.T) {
	t.Parallel()
	s := open(t)
	if got := s.do("GET", "/stats", ""); got.code != http.StatusOK || !strings.Contains(got.body, `"totals":[]`) || !strings.Contains(got.body, `"step_seconds":900`) {
		t.Errorf("GET /stats = %d %s, want an empty day", got.code, got.body)
	}
	s.execute(`INSERT INTO jetbox.history VALUES (date_trunc('minute', now()), 7, 2, 1, 5, 60, 'jobs.a', '{}'), (date_bin('1 hour', now(), 'epoch'), 7, 2, 1, 5, 3600, 'jobs.a', '{}'),
		(date_bin('1 day', now(), 'epoch'), 7, 2, 1, 5, 86400, 'jobs.a', '{}')`)
	const figures = `"handler":"jobs.a","done":7,"failed":2,"dead":1,"backlog":5,"wait_p50_seconds":null`
	for query, want := range map[string]int{"since=1h&handler=jobs.a": 2, "since=7d&handler=jobs.a": 2, "handler=jobs.b": 1} {
		if got := s.do("GET", "/stats?"+query, ""); got.code != http.StatusOK || strings.Count(got.body, figures) != want {
			t.Errorf("%s = %d %s, want the figures %d times", query, got.code, got.body, want)
		}
	}
	for _, query := range []string{"since=yesterday", "since=-1h", "handler=%00"} {
		if got := s.do("GET", "/stats?"+query, ""); got.code != http.StatusUnprocessableEntity {
			t.Errorf("%s = %d %s, want 422", query, got.code, got.body)
		}
	}
}
