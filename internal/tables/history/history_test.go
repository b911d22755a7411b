package history_test

import (
	"sync"
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/tables/history"
)

func TestMain(m *testing.M) { testenv.Main(m) }

func times(n int, d time.Duration) (h history.Histogram) {
	for range n {
		h.Observe(d)
	}
	return h
}

func TestTotals_CountEachMinuteOnceHoweverLongTheRangeIs(t *testing.T) {
	t.Parallel()
	db, now := testenv.Database(t), time.Date(2026, 11, 22, 10, 17, 30, 0, time.UTC)
	var counts []*history.Counts
	for ago := time.Duration(0); ago < 32*24*time.Hour; ago += 7*time.Minute + ago/50 {
		counts = append(counts, &history.Counts{At: now.Add(-ago).Truncate(time.Minute), Handler: "jobs.a", Done: 1})
	}
	if err := history.Record(t.Context(), db, counts); err != nil {
		t.Fatal(err)
	}
	for _, length := range []time.Duration{time.Minute, time.Hour, 5 * time.Hour, 24 * time.Hour, 47 * time.Hour, 7 * 24 * time.Hour, 90 * 24 * time.Hour} {
		r := history.Since(now.Add(-length), now)
		var want, inSteps int64
		for _, c := range counts {
			if !c.At.Before(r.From) {
				want++
			}
		}
		totals, err := r.Totals(t.Context(), db)
		if err != nil || len(totals) != 1 || totals[0].Done != want {
			t.Errorf("totals of %v = %+v, %v, want %d done", length, totals, err, want)
		}
		steps, err := r.Steps(t.Context(), db, "jobs.a")
		for _, s := range steps {
			inSteps += s.Done
		}
		if err != nil || inSteps != want || len(steps) != int(now.Sub(r.From)/r.Step)+1 || len(steps) > 121 {
			t.Errorf("%d steps of %v have %d done, %v, want %d, and a step for each period", len(steps), length, inSteps, err, want)
		}
	}
}

func TestRecord_AddsUpTheHistogramsOfConcurrentWorkers(t *testing.T) {
	t.Parallel()
	db, now := testenv.Database(t), time.Now()
	var workers sync.WaitGroup
	for n := range 10 {
		workers.Go(func() {
			ran, handlers := times(10, 3*time.Millisecond), []string{"jobs.a", "jobs.b"}
			if n == 0 { // a tenth of the jobs is slow
				ran = times(10, 3*time.Second)
			}
			err := history.Record(t.Context(), db, []*history.Counts{
				{At: now, Handler: handlers[n%2], Done: 10, Backlog: int64(n), Ran: ran}, {At: now, Handler: handlers[1-n%2], Done: 10, Backlog: int64(n), Ran: ran},
			})
			if err != nil {
				t.Error(err)
			}
		})
	}
	workers.Wait()
	totals, err := history.Since(now.Add(-24*time.Hour), now).Totals(t.Context(), db)
	if err != nil || len(totals) != 2 {
		t.Fatalf("Totals = %+v, %v, want two handlers", totals, err)
	}
	f := totals[0]
	if f.Done != 100 || f.Backlog != 9 || f.WaitP50 != nil || *f.RunP50 < 0.002 || *f.RunP50 > 0.004 || *f.RunP95 < 2.048 || *f.RunP95 > 4.096 {
		t.Errorf("got %+v with a median of %v and a p95 of %v, want 100 done, the largest backlog, about 3 ms and about 3 s", f, *f.RunP50, *f.RunP95)
	}
	const same = `SELECT count(*) FROM jetbox.stats WHERE handler = 'jobs.a' AND (done, run_p50_seconds, run_p95_seconds) = (100, $1, $2)`
	if n := testenv.Value[int](t, db, same, f.RunP50, f.RunP95); n != 3 {
		t.Errorf("%d rows of the view have the same figures, want the minute, the hour and the day", n)
	}
}

func TestHistory_KeepsMinutesForTwoDaysAndHoursForThirty(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	for handler, hours := range map[string]time.Duration{"47h": 47, "49h": 49, "30d": 30 * 24, "31d": 31 * 24} {
		if err := history.Record(t.Context(), db, []*history.Counts{{At: time.Now().Add(-hours * time.Hour), Handler: handler, Done: 1}}); err != nil {
			t.Fatal(err)
		}
	}
	testenv.Exec(t, db, `SELECT jetbox.forget_history()`)
	for seconds, want := range map[int]string{60: "47h", 3600: "30d 47h 49h"} {
		if got := testenv.Value[string](t, db, `SELECT string_agg(handler, ' ' ORDER BY handler) FROM jetbox.stats WHERE seconds = $1`, seconds); got != want {
			t.Errorf("periods of %d s are kept for %s, want %s", seconds, got, want)
		}
	}
}
