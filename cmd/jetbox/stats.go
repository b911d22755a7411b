package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/tables/history"
	"github.com/jetboxhq/jetbox/internal/words"
)

type statsCommand struct {
	operatorFlags
	Since string `default:"24h" placeholder:"TIME" help:"The start of the period, such as 2026-11-22T10:00:00Z, or 7d for seven days ago. The history goes back 30 days."`
}

func (c statsCommand) Run(ctx context.Context, w console) error {
	return c.with(ctx, w, func(conn *pgx.Conn) error {
		now, err := database.Clock(ctx, conn)
		if err != nil {
			return err
		}
		from, err := pointInTime("--since", c.Since, now)
		if err != nil || from.IsZero() || from.After(now) {
			return mistakes{cmp.Or(err, errors.New("--since must be in the past: use a duration such as 24h"))}
		}
		totals, err := history.Since(from, now).Totals(ctx, conn)
		if err != nil {
			return err
		}
		return show(c.outputFlags, w, "HANDLER\tDONE\tFAILED\tDEAD\tPEAK BACKLOG\tWAIT P50\tWAIT P95\tRUN P50\tRUN P95\tEXPIRED", totals, func(f history.Figures) string {
			return fmt.Sprintf("%s\t%d\t%d\t%d\t%d\t%s\t%s\t%s\t%s\t%d", cmp.Or(harmless(f.Handler), "(all)"), f.Done, f.Failed, f.Dead, f.Backlog,
				words.Seconds(f.WaitP50), words.Seconds(f.WaitP95), words.Seconds(f.RunP50), words.Seconds(f.RunP95), f.Expired)
		})
	})
}
