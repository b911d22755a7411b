package control

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/job/enqueue"
)

const enqueueAgainSQL = `INSERT INTO jetbox.outbox (` + enqueue.Names + `, resend) SELECT *, true ` + enqueue.From

// EnqueueAgain enqueues messages that were published before, such as dead letters, so that NATS does not discard them
// as duplicates. It needs the privileges of jetbox_operator.
func EnqueueAgain(ctx context.Context, tx pgx.Tx, msgs ...enqueue.Message) error {
	var c enqueue.Columns
	for i, m := range msgs {
		if err := c.Add(m); err != nil {
			return fmt.Errorf("outbox: enqueue job %d again: %w", i, err)
		}
	}
	return database.Exec(ctx, tx, "outbox: enqueue again", enqueueAgainSQL, c.Args()...)
}
