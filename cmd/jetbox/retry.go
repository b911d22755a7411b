package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/admin/operator"
	"github.com/jetboxhq/jetbox/internal/words"
)

type retryCommand struct {
	operatorFlags
	filterFlags
	confirmFlags
	IDs []uuid.UUID `arg:"" optional:"" name:"id" help:"The IDs of the jobs."`
}

// retried is the JSON output of jetbox retry.
type retried struct {
	Action   string `json:"action"`
	DryRun   bool   `json:"dry_run"`
	Messages int64  `json:"messages"`
	Gone     int64  `json:"gone"` // messages that are no longer in the outbox, and so keep their original retry time
}

func (c retryCommand) Run(ctx context.Context, w console) error {
	// A retry that selects jobs only with --error, --consumer or --all does not ask for confirmation, because existing
	// scripts expect these flags to work without a prompt.
	confirms := !c.contentFlags.isZero() || c.contentFlags.checkNotEmpty() != nil || c.Status != nil
	if err := c.checkNotEmpty(); err != nil && confirms {
		return err
	}
	if len(c.IDs) == 0 && c.isZero() && !c.All {
		return mistakes{errors.New("specify job IDs, a filter such as --error or --subject, or add --all")}
	}
	return c.with(ctx, w, func(conn *pgx.Conn) error {
		f, err := c.filter(ctx, conn)
		if err != nil {
			return err
		}
		done := retried{Action: "retry", DryRun: c.DryRun}
		if c.DryRun || confirms && !c.Yes {
			if done.Messages, err = operator.CountRetriable(ctx, conn, f, c.IDs); err != nil {
				return err
			}
			if c.DryRun {
				return c.say(w, done, "would retry "+messages(done.Messages)+" now")
			}
			if done.Messages == 0 {
				return c.say(w, done, "no matching jobs are waiting for a retry")
			}
			if err := confirm(ctx, w, "retry", done.Messages); err != nil {
				return err
			}
		}
		did, err := operator.RetryAll(ctx, conn, actor(), f, c.IDs)
		if err != nil {
			return err
		}
		done.Messages, done.Gone = int64(did.Messages), int64(did.Gone)
		if done.Messages+done.Gone == 0 && len(c.IDs) > 0 {
			_, _ = fmt.Fprintf(w.stderr, "none of these jobs is waiting for a retry; to see the state of the first: %s\n", c.command("show "+c.IDs[0].String()))
		}
		if done.Gone > 0 {
			_, _ = fmt.Fprintf(w.stderr, "%s no longer in the outbox, and will be retried at the original time\n", words.Count(done.Gone, "job is", "jobs are"))
		}
		return c.say(w, done, messages(done.Messages)+" queued for an immediate retry, in addition to any that were already due; to check for pauses and new failures: "+c.command("status"))
	})
}
