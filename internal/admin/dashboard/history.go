package dashboard

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/history"
	"github.com/jetboxhq/jetbox/internal/jobfilter"
)

// period is one of the ranges that the History page offers.
type period struct {
	Name   string
	length time.Duration
}

var periods = []period{{"hour", time.Hour}, {"day", 24 * time.Hour}, {"week", 7 * 24 * time.Hour}, {"month", history.Kept}}

// timeline is the data for the charts.
type timeline struct {
	history.Range
	Period, Handler string
	Steps           []history.Figures
}

func (d *Dashboard) timeline(ctx context.Context, p period, handler string, now time.Time) (timeline, error) {
	return d.timelines.get(ctx, p.Name+" "+handler, func(ctx context.Context) (t timeline, err error) {
		t = timeline{Range: history.Since(now.Add(-p.length), now), Period: p.Name, Handler: handler}
		t.Steps, err = t.Range.Steps(ctx, d.db, handler)
		return t, err
	})
}

// historyPage is the data for the History page.
type historyPage struct {
	Timeline timeline
	Periods  []period
	Totals   []history.Figures
	Selected *history.Figures // the step whose failed jobs are listed, or nil
	Failed   []failedJob
}

type failedJob struct {
	ID             uuid.UUID
	Subject, Error string
	At             time.Time
	Dead           bool
}

// failedSQL lists the jobs that failed between $1 and $2. A job's failed attempts are deleted when it succeeds, and move to
// its dead letter when it dies.
const failedSQL = `
SELECT id, subject, jetbox.shorten(split_part(error, E'\n', 1), 200) AS error, at, dead FROM (
	SELECT DISTINCT ON (id) * FROM (
		SELECT message_id, coalesce(job_subject, ''), error, failed_at, false FROM jetbox.failure WHERE failed_at >= $1 AND failed_at < $2
		UNION ALL
		SELECT message_id, subject, reason, died_at, true FROM jetbox.dead_letter WHERE died_at >= $1 AND died_at < $2
		UNION ALL
		SELECT message_id, subject, e.error, e.at, true FROM jetbox.dead_letter, jsonb_to_recordset(errors) AS e (error text, at timestamptz)
		WHERE died_at >= $2 AND e.at >= $1 AND e.at < $2
	) AS f (id, subject, error, at, dead) WHERE subject ~ $3 ORDER BY id, at DESC
) latest ORDER BY at DESC LIMIT $4`

func (d *Dashboard) history(v *visit, f holdups.Facts) (_ answer, err error) {
	i := slices.IndexFunc(periods, func(p period) bool { return p.Name == cmp.Or(v.r.FormValue("period"), "day") })
	if i < 0 {
		return answer{}, &mistake{http.StatusBadRequest, "The period must be hour, day, week or month."}
	}
	p, handler := historyPage{Periods: periods}, v.r.FormValue("handler")
	if p.Timeline, err = d.timeline(v.ctx(), periods[i], handler, f.At); err != nil {
		return answer{}, err
	}
	if p.Totals, err = p.Timeline.Totals(v.ctx(), d.db); err != nil {
		return answer{}, err
	}
	for _, step := range p.Timeline.Steps {
		if step.At.UTC().Format(time.RFC3339) != v.r.FormValue("at") {
			continue
		}
		p.Selected = &step
		p.Failed, err = database.Collect[failedJob](v.ctx(), d.db, "list the failed jobs", failedSQL, step.At, step.At.Add(p.Timeline.Step), jobfilter.SubjectPattern(handler), pageRows)
	}
	return answer{name: "history", title: "History", data: p}, err
}
