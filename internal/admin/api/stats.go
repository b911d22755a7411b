package api

import (
	"context"
	"net/http"

	"github.com/jetboxhq/jetbox/internal/admin/typed"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/tables/history"
	"github.com/jetboxhq/jetbox/internal/tables/jobfilter"
)

type statsInput struct {
	Since   string `query:"since" default:"24h" doc:"How far to go back, such as 1h or 7d. The history goes back 30 days"`
	Handler string `query:"handler" doc:"The handler whose steps are returned. The default is all jobs together"`
}

type statsOutput struct {
	Body struct {
		Totals      []history.Figures `json:"totals" nullable:"false" doc:"The whole period, for all jobs together and for each handler"`
		Steps       []history.Figures `json:"steps" nullable:"false" doc:"The period in steps of equal length, oldest first"`
		StepSeconds int               `json:"step_seconds"`
	}
}

func (a *API) getStats(ctx context.Context, in *statsInput) (*statsOutput, error) {
	length, err := typed.Duration(in.Since)
	if err != nil || length <= 0 {
		return nil, problem(http.StatusUnprocessableEntity, "invalid_request", "since must be a positive duration, such as 24h or 7d")
	}
	if err := (jobfilter.Filter{Subject: in.Handler}).Validate(); err != nil {
		return nil, err
	}
	now, err := database.Clock(ctx, a.db)
	if err != nil {
		return nil, err
	}
	r, out := history.Since(now.Add(-length), now), &statsOutput{}
	out.Body.StepSeconds = int(r.Step.Seconds())
	if out.Body.Totals, err = r.Totals(ctx, a.db); err != nil {
		return nil, err
	}
	out.Body.Steps, err = r.Steps(ctx, a.db, in.Handler)
	return out, err
}
