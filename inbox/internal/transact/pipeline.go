package transact

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/store"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/database/pool"
)

// Pipeline calls queue to fill a batch, and runs the batch in its own transaction, in a single round trip.
func Pipeline(ctx context.Context, db *pgxpool.Pool, queue func(*pgx.Batch)) error {
	return PipelineWith(ctx, db, database.OursForGoodSQL, queue)
}

// Load loads the History of each delivery, in a transaction of its own.
func Load(ctx context.Context, db *pgxpool.Pool, inbox store.Store, ds []*delivery.Delivery) error {
	if store.MayBeNew(ds) {
		var isNew *bool
		if err := PipelineWith(ctx, db, "", func(b *pgx.Batch) { isNew = inbox.LoadIfNew(b, ds[0]) }); err != nil || *isNew {
			return err
		}
	}
	settingsSQL := database.OursForGoodSQL
	if store.IsPlain(ds) {
		settingsSQL = ""
	}
	return PipelineWith(ctx, db, settingsSQL, func(b *pgx.Batch) { inbox.Load(b, ds) })
}

// PipelineWith is like Pipeline, but the transaction gets its settings from settingsSQL, which may be empty.
func PipelineWith(ctx context.Context, db *pgxpool.Pool, settingsSQL string, queue func(*pgx.Batch)) error {
	conn, err := pool.Acquire(ctx, db)
	if err != nil {
		return fmt.Errorf("connect to Postgres: %w", err)
	}
	defer conn.Release()
	var b pgx.Batch
	b.Queue(`BEGIN ISOLATION LEVEL READ COMMITTED`)
	if settingsSQL != "" {
		b.Queue(settingsSQL)
	}
	queue(&b)
	queueCommit(&b)
	if err = sendWithCommit(ctx, conn.Conn(), conn.SendBatch, &b); err != nil {
		rollBack(ctx, conn.Conn())
	}
	return err
}

const commitSQL = `COMMIT`

// queueCommit adds a COMMIT to b. After b has been sent, the result tells whether the COMMIT has succeeded.
func queueCommit(b *pgx.Batch) (committed *bool) {
	committed = new(bool)
	b.Queue(commitSQL).Fn = func(results pgx.BatchResults) error {
		done, err := results.Exec()
		if err != nil {
			return verdict.CommitError{Err: err}
		}
		if *committed = done.String() != "ROLLBACK"; !*committed {
			return pgx.ErrTxCommitRollback
		}
		return nil
	}
	return committed
}

// sendWithCommit calls send to send b, which contains a COMMIT, on conn.
//
// The server may wait for a standby during the COMMIT. When pgx closes a broken connection, it first sends a cancel
// request. That request would end the wait, and other sessions would see a commit that the standby does not have. pgx
// has no option to skip the request, so the key that authorizes it is cleared temporarily. This relies on SecretKey
// returning the connection's own slice, which TestRun_LeavesToTheServerWhatWaitsForAStandby checks.
func sendWithCommit(ctx context.Context, conn *pgx.Conn, send func(context.Context, *pgx.Batch) pgx.BatchResults, b *pgx.Batch) error {
	key := conn.PgConn().SecretKey()
	saved := slices.Clone(key)
	clear(key)
	err := send(ctx, b).Close()
	if !conn.IsClosed() {
		copy(key, saved)
	}
	return err
}

// rollBack ends the transaction on conn, if it has one.
func rollBack(ctx context.Context, conn *pgx.Conn) {
	if conn.IsClosed() || conn.PgConn().TxStatus() == 'I' {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()
	_, _ = conn.Exec(ctx, `ROLLBACK`) // if this fails, the pool closes the connection, which has the same effect
}
