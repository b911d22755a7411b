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
	IDs      []uuid.UUID `arg:"" optional:"" name:"id" help:"The IDs of the messages."`
	Error    string      `help:"Select only messages whose last error, as shown by jetbox status, contains this text, such as an endpoint's host."`
	Consumer string      `help:"Select only this consumer's messages."`
	All      bool        `help:"Select all messages that match the filters, or all failed messages if there are no filters."`
	DryRun   bool        `help:"Only print how many messages would be affected."`
}

// retried is the JSON output of jetbox retry.
type retried struct {
	Action   string `json:"action"`
	DryRun   bool   `json:"dry_run"`
	Messages int64  `json:"messages"`
	Gone     int64  `json:"gone"` // messages that are no longer in the outbox, and are retried at their original time
}

func (c retryCommand) Run(ctx context.Context, w console) error {
	if len(c.IDs) == 0 && c.Error == "" && c.Consumer == "" && !c.All {
		return mistakes{errors.New("specify message IDs, filter with --error or --consumer, or add --all")}
	}
	chosen := operator.Retrying{IDs: c.IDs, Consumer: c.Consumer, Error: c.Error}
	done := retried{Action: "retry", DryRun: c.DryRun}
	return c.with(ctx, w, func(conn *pgx.Conn) (err error) {
		if c.DryRun {
			done.Messages, err = operator.CountRetrying(ctx, conn, chosen)
			if err != nil {
				return err
			}
			return c.say(w, done, "would retry "+messages(done.Messages)+" now")
		}
		for more := true; more; more = chosen.After != uuid.Nil {
			did, err := operator.Retry(ctx, conn, actor(), chosen, 500)
			if err != nil {
				return err
			}
			done.Messages += int64(did.Messages)
			done.Gone += int64(did.Gone)
			chosen.After = did.Last
		}
		if done.Gone > 0 {
			_, _ = fmt.Fprintf(w.stderr, "%s no longer in the outbox, and will be retried at the original time\n", words.Count(done.Gone, "message is", "messages are"))
		}
		return c.say(w, done, messages(done.Messages)+" queued for an immediate retry; to see any new failures: "+c.command("status"))
	})
}
