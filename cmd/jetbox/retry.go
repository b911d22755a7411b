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
	IDs      []uuid.UUID `arg:"" optional:"" name:"id" help:"Messages' IDs."`
	Error    string      `help:"Only messages with this text in their last error, as jetbox status shows it, such as the endpoint's host."`
	Consumer string      `help:"Only messages of this consumer."`
	All      bool        `help:"All messages that match the filters. Without filters, all."`
	DryRun   bool        `help:"Change nothing, and say how many messages it would be."`
}

// retried is what came of a retry, or would.
type retried struct {
	Action   string `json:"action"`
	DryRun   bool   `json:"dry_run"`
	Messages int64  `json:"messages"`
	Gone     int64  `json:"gone"` // messages that the outbox no longer holds: they are tried at their time
}

func (c retryCommand) Run(ctx context.Context, w console) error {
	if len(c.IDs) == 0 && c.Error == "" && c.Consumer == "" && !c.All {
		return mistakes{errors.New("name messages, filter with --error or --consumer, or add --all")}
	}
	chosen := operator.Retrying{IDs: c.IDs, Consumer: c.Consumer, Error: c.Error}
	done := retried{Action: "retry", DryRun: c.DryRun}
	return c.with(ctx, w, func(conn *pgx.Conn) (err error) {
		if c.DryRun {
			done.Messages, err = operator.CountRetrying(ctx, conn, chosen)
			if err != nil {
				return err
			}
			return c.say(w, done, "would try "+messages(done.Messages)+" now")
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
			_, _ = fmt.Fprintf(w.stderr, "%s tried at the usual time: the outbox has deleted the payload\n", words.Count(done.Gone, "message is", "messages are"))
		}
		return c.say(w, done, messages(done.Messages)+" tried now; to see what fails again: "+c.command("status"))
	})
}
