package inbox_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox"
	"github.com/jetboxhq/jetbox/inbox"
)

func TestOnTx_ClosesItsTransactionWhenTheHandlerReturns(t *testing.T) {
	t.Parallel()
	e := newEnv(t)
	kept := make(chan pgx.Tx, 3)
	cfg := e.config()
	cfg.Middleware = []inbox.Middleware{func(ctx context.Context, c inbox.Call, next func(context.Context) error) error {
		kept <- c.Tx
		return next(ctx)
	}}
	e.start(cfg, inbox.OnTx(jetbox.Subject[int](e.subject("n")), func(ctx context.Context, tx pgx.Tx, _ inbox.Message[int]) (any, error) {
		savepoint, err := tx.Begin(ctx)
		kept <- tx
		kept <- savepoint
		return nil, err
	}))
	e.publish("n", "1")
	e.eventuallySettled()
	for range cap(kept) {
		ctx, tx := t.Context(), <-kept
		var b pgx.Batch
		b.Queue(`SELECT`)
		objects := tx.LargeObjects()
		errs := map[string]error{"QueryRow": tx.QueryRow(ctx, `SELECT`).Scan(), "SendBatch": tx.SendBatch(ctx, &b).Close(), "LargeObjects": objects.Unlink(ctx, 1)}
		_, errs["Exec"] = tx.Exec(ctx, `SELECT`)
		_, errs["Query"] = tx.Query(ctx, `SELECT`)
		_, errs["Begin"] = tx.Begin(ctx)
		_, errs["Prepare"] = tx.Prepare(ctx, "", `SELECT`)
		_, errs["CopyFrom"] = tx.CopyFrom(ctx, pgx.Identifier{"effect"}, []string{"note"}, pgx.CopyFromRows(nil))
		for method, err := range errs {
			if !errors.Is(err, pgx.ErrTxClosed) {
				t.Errorf("%s has returned %v, want pgx.ErrTxClosed", method, err)
			}
		}
		if tx.Conn() != nil {
			t.Error("Conn has returned the worker's connection")
		}
	}
}

func TestOnTx_UsesAnAttemptIfItsOwnDeadlineClosesTheConnection(t *testing.T) {
	t.Parallel()
	e := newEnv(t)
	var calls atomic.Int32
	e.start(e.config(), inbox.OnTx(jetbox.Subject[int](e.subject("n")), func(ctx context.Context, tx pgx.Tx, _ inbox.Message[int]) (any, error) {
		calls.Add(1)
		ctx, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
		defer cancel()
		_, err := tx.Exec(ctx, `SELECT pg_sleep($1)`, 60)
		return nil, inbox.Permanent(err)
	}))
	id := e.publish("n", "1")
	e.eventuallySettled()
	contains(t, "reason", e.letter(id).Reason, "deadline exceeded")
	if n := calls.Load(); n != 1 {
		t.Errorf("the handler was called %d times, want 1", n)
	}
}
