package store

import (
	"context"
	"fmt"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
)

// Session records that a worker is receiving messages from one embedded NATS server. migrations/functions/sessions.sql
// explains why.
type Session struct {
	DB             database.DB
	Worker         uuid.UUID
	Stream, Server string
}

const openSessionSQL = `SELECT jetbox.open_session($1::text::uuid, $2, $3)`

// Open records the session. If NATS is external, it does nothing and returns false.
func (s Session) Open(ctx context.Context) (opened bool, err error) {
	err = database.Transact(ctx, s.DB, func(tx pgx.Tx) error {
		return tx.QueryRow(ctx, openSessionSQL, s.Worker.String(), s.Stream, s.Server).Scan(&opened)
	})
	if err != nil {
		return false, fmt.Errorf("open the worker's session: %w", err)
	}
	return opened, nil
}

const otherSessionsSQL = `SELECT open, suspects_until FROM jetbox.other_sessions($1, $2, $3, $4)`

// Others reports whether a session on another server is still open. A worker that has not closed its session within timeout
// is presumed to have crashed. The messages that were enqueued before suspectsUntil are suspected of having caused a crash. It
// is nil if no worker has crashed.
func (s Session) Others(ctx context.Context, waited, timeout time.Duration) (open bool, suspectsUntil *time.Time, err error) {
	err = database.Transact(ctx, s.DB, func(tx pgx.Tx) error {
		return tx.QueryRow(ctx, otherSessionsSQL, s.Stream, s.Server, waited, timeout).Scan(&open, &suspectsUntil)
	})
	if err != nil {
		return false, nil, fmt.Errorf("check the sessions of other workers: %w", err)
	}
	return open, suspectsUntil, nil
}

const closeSessionSQL = `SELECT jetbox.close_session($1::text::uuid, $2, $3)`

// Close removes the session. If lost is true, the worker has lost its connection to the server.
func (s Session) Close(ctx context.Context, lost bool) error {
	return database.Transact(ctx, s.DB, func(tx pgx.Tx) error {
		return database.Exec(ctx, tx, "close the worker's session", closeSessionSQL, s.Worker.String(), s.Server, lost)
	})
}
