package store

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/jetboxhq/jetbox/internal/database"
)

// ErrNoWeek means that the inbox has no partition for today.
var ErrNoWeek = errors.New("the inbox has no partition for today")

// maintainSQL creates and drops partitions. It returns the first day that the partitions do not cover.
const maintainSQL = `SELECT end_day FROM jetbox.maintain_inbox(NULL, '14 days')`

const requestRetentionSQL = `SELECT jetbox.request_retention($1, $2, $3)`

// Maintain requests a worker's retention period, creates and drops inbox partitions, and returns the end of their range. If Postgres refuses to
// create a partition but the partition for today exists, the worker can continue. In that case, the result "refused" is
// the error from Postgres, and err is nil.
func Maintain(ctx context.Context, db database.DB, of *Declaration, retention time.Duration) (end time.Time, refused, err error) {
	err = database.Transact(ctx, db, func(tx pgx.Tx) error {
		if err := database.Exec(ctx, tx, "request the retention", requestRetentionSQL, of.Program, of.Known, retention); err != nil {
			return err
		}
		return tx.QueryRow(ctx, maintainSQL).Scan(&end)
	})
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Where != "" { // fall back to the existing partitions
		var triggers string
		refused, err = err, db.QueryRow(ctx, weeksSQL).Scan(&end, &triggers)
		if triggers != "" {
			refused = fmt.Errorf("%w: check the event triggers of this database (%s), which fire when an inbox partition is created", refused, triggers)
		}
		if err != nil {
			err = errors.Join(refused, err)
		} else if !time.Now().Before(end) {
			err = fmt.Errorf("%w, and creating it failed: %w", ErrNoWeek, refused)
		}
	}
	if err != nil {
		return end, nil, fmt.Errorf("maintain the inbox partitions: %w", err)
	}
	return end, refused, nil
}

// weeksSQL returns the end of the range of the inbox's partitions. It also lists the event triggers, because one of them may
// be rejecting the CREATE TABLE for a new partition.
const weeksSQL = `
SELECT coalesce(max(w) + 7, 'epoch'),
	(SELECT coalesce(string_agg(evtname, ', '), '') FROM pg_event_trigger WHERE evtenabled <> 'D')
FROM jetbox.inbox_weeks() w`
