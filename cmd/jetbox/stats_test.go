package main

import (
	"strings"
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/internal/tables/history"
)

func TestStats_PrintsEachHandlerOfThePeriod(t *testing.T) {
	t.Parallel()
	i := install(t, "")
	err := history.Record(t.Context(), i.db, []*history.Counts{
		{At: time.Now(), Done: 7, Failed: 2, Dead: 1, Backlog: 5},
		{At: time.Now(), Handler: "jobs.new", Done: 7, Ran: history.Histogram{0, 0, 7}},
		{At: time.Now().Add(-72 * time.Hour), Handler: "jobs.old", Done: 3},
	})
	if err != nil {
		t.Fatal(err)
	}
	const want = "(all) 7 2 1 5 - - - - 0 jobs.new 7 0 0 0 - - 2.8 ms 3.9 ms 0"
	if got := strings.Join(strings.Fields(succeed(t, i.with(nil), "stats")), " "); !strings.HasSuffix(got, want) {
		t.Errorf("stats = %q, want %q", got, want)
	}
	if got := succeed(t, i.with(nil), "stats", "--since", "7d", "--json"); strings.Count(got, "\n") != 3 || !strings.Contains(got, `"handler":"jobs.old","done":3`) {
		t.Errorf("stats --since 7d --json = %q, want three lines with jobs.old", got)
	}
	for _, since := range []string{"soon", "2999-01-01T00:00:00Z"} {
		if code, _, stderr := invoke(t, i.with(nil), "stats", "--since", since); code != exitUsage || !strings.Contains(stderr, "--since") {
			t.Errorf("stats --since %s = %d %q, want a usage error", since, code, stderr)
		}
	}
}
