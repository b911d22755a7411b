package api_test

import (
	"net/http"
	"regexp"
	"testing"
)

func TestRules_ShowWhatHoldsAndWhatRepeats(t *testing.T) {
	t.Parallel()
	s := open(t)
	s.execute(`INSERT INTO jetbox.subject (pattern, ordered, at_once) VALUES ('jobs.a', true, 3)`)
	s.execute(`SELECT jetbox.every('nightly', '0 3 * * *', 'jobs.b', '1')`)
	got := s.do("GET", "/rules", "")
	want := regexp.MustCompile(`"subjects":\[{"subject":"jobs\.a","ordered":true,"skip_dead":false,"fair":false,"at_once":3,.*"schedules":\[{"name":"nightly","cron":"0 3 \* \* \*"`)
	if got.code != http.StatusOK || !want.MatchString(got.body) {
		t.Errorf("GET /rules = %d %s, want %v", got.code, got.body, want)
	}
}
