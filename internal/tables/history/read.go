package history

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
)

// Kept is how far back the history goes.
const Kept = 30 * 24 * time.Hour

// Figures describes the jobs of a handler in a period.
type Figures struct {
	At      time.Time `json:"at" doc:"The start of the period"`
	Handler string    `json:"handler" doc:"The handler's subject or pattern, or empty for all jobs together"`
	Done    int64     `json:"done"`
	Failed  int64     `json:"failed" doc:"Failed attempts, including those that were retried"`
	Dead    int64     `json:"dead" doc:"Jobs that became dead letters"`
	Backlog int64     `json:"backlog" doc:"The largest sampled number of unfinished jobs"`
	WaitP50 *float64  `json:"wait_p50_seconds" doc:"The median time until a job's first attempt, or null if there was none"`
	WaitP95 *float64  `json:"wait_p95_seconds"`
	RunP50  *float64  `json:"run_p50_seconds" doc:"The median duration of an attempt, or null if there was none"`
	RunP95  *float64  `json:"run_p95_seconds"`
	Expired int64     `json:"expired" doc:"Jobs that expired before they could finish"`
}

// Range is a period that ends now, divided into steps.
type Range struct {
	From, Until time.Time
	Step        time.Duration
}

// Since returns the range from the step that contains "from" until now. It has at most 121 steps, and goes back no further than Kept.
func Since(from, now time.Time) Range {
	length, step := min(now.Sub(from), Kept), time.Duration(0)
	for _, step = range []time.Duration{time.Minute, 5 * time.Minute, 15 * time.Minute, time.Hour, 2 * time.Hour, 6 * time.Hour} {
		if length <= 120*step {
			break
		}
	}
	return Range{From: now.Add(-length).Truncate(step), Until: now, Step: step}
}

// sumSQL adds up the rows of the common table expression "chosen" by the columns "start" and "handler".
const sumSQL = `, bucket AS (
	SELECT start, handler, i, sum(n) AS n FROM (SELECT start, handler, generate_series(1, cardinality(times)) AS i, unnest(times) AS n FROM chosen) b
	GROUP BY start, handler, i
)
SELECT start AS at, handler, coalesce(done, 0) AS done, coalesce(failed, 0) AS failed, coalesce(dead, 0) AS dead, coalesce(expired, 0) AS expired,
	coalesce(backlog, 0) AS backlog, jetbox.percentile(times, 'wait', 0.5) AS wait_p50, jetbox.percentile(times, 'wait', 0.95) AS wait_p95,
	jetbox.percentile(times, 'run', 0.5) AS run_p50, jetbox.percentile(times, 'run', 0.95) AS run_p95
FROM (SELECT start, handler, sum(done)::bigint AS done, sum(failed) AS failed, sum(dead) AS dead, sum(expired) AS expired, max(backlog) AS backlog
	FROM chosen GROUP BY 1, 2) c
LEFT JOIN (SELECT start, handler, array_agg(n ORDER BY i) AS times FROM bucket GROUP BY 1, 2) h USING (start, handler) `

const stepsSQL = `
WITH chosen AS (
	SELECT date_bin(@step::interval, at, @from) AS start, * FROM jetbox.history
	WHERE seconds = CASE WHEN @step::interval < '1 hour' THEN 60 ELSE 3600 END AND at >= @from AND handler = @handler
)` + sumSQL + `
RIGHT JOIN (SELECT generate_series(@from::timestamptz, @until, @step) AS start, @handler::text COLLATE "C" AS handler) steps USING (start, handler) ORDER BY start`

// Steps returns the figures of a handler for each step of r, including the steps in which nothing happened.
func (r Range) Steps(ctx context.Context, db database.DB, handler string) ([]Figures, error) {
	return read(ctx, db, stepsSQL, pgx.StrictNamedArgs{"from": r.From, "until": r.Until, "step": r.Step, "handler": handler})
}

// totalsSQL reads as few rows as possible: minutes until the next hour begins, hours until the next day begins, and then days.
const totalsSQL = `
WITH chosen AS (
	SELECT @from::timestamptz AS start, * FROM jetbox.history
	WHERE seconds = 60 AND at >= @from AND at < @hour OR seconds = 3600 AND at >= @hour AND at < @day OR seconds = 86400 AND at >= @day
)` + sumSQL + `ORDER BY handler`

// Totals returns the figures of each handler for the whole of r, sorted by handler, so that All comes first.
func (r Range) Totals(ctx context.Context, db database.DB) ([]Figures, error) {
	next := func(unit time.Duration) time.Time { return r.From.Add(unit - 1).Truncate(unit) }
	return read(ctx, db, totalsSQL, pgx.StrictNamedArgs{"from": r.From, "hour": next(time.Hour), "day": next(24 * time.Hour)})
}

func read(ctx context.Context, db database.DB, sql string, args pgx.StrictNamedArgs) (list []Figures, err error) {
	err = database.ReadByIndex(ctx, db, func(tx pgx.Tx) error {
		list, err = database.Collect[Figures](ctx, tx, "add up the periods", sql, args)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("read the history: %w", err)
	}
	return list, nil
}
