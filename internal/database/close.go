package database

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
)

// Close closes conn, even if ctx is done. If a query was interrupted, pgx cancels it in the background. Behind a pooler, Close waits
// for the cancellation to finish, because PgBouncer 1.18 crashes if a client exits during its cancel request.
func Close(ctx context.Context, conn *pgx.Conn) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	err := conn.Close(ctx)
	if conn.PgConn().CustomData()[directKey] == nil {
		select {
		case <-conn.PgConn().CleanupDone():
		case <-ctx.Done():
		}
	}
	return err
}
