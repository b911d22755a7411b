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
// explains how sessions are used during a failover.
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

// OtherSessions describes the workers' sessions on other embedded NATS servers.
type OtherSessions struct {
	Open          bool       // a worker is still connected to another server
	Crashed       bool       // a worker crashed on the previous server
	SuspectsUntil *time.Time // messages enqueued before this time may have caused the crash; nil if none is suspected
}

const otherSessionsSQL = `SELECT open, crashed, suspects_until FROM jetbox.other_sessions($1, $2, $3, $4)`

// Others returns the state of the sessions on other servers. A worker that has not closed its session within timeout is
// presumed to have crashed.
func (s Session) Others(ctx context.Context, waited, timeout time.Duration) (o OtherSessions, err error) {
	err = database.Transact(ctx, s.DB, func(tx pgx.Tx) error {
		return tx.QueryRow(ctx, otherSessionsSQL, s.Stream, s.Server, waited, timeout).Scan(&o.Open, &o.Crashed, &o.SuspectsUntil)
	})
	if err != nil {
		return OtherSessions{}, fmt.Errorf("check the sessions of other workers: %w", err)
	}
	return o, nil
}

const noteSuspectsSQL = `SELECT jetbox.note_suspects($1::text::uuid, $2, $3)`

// NoteSuspects records which messages become suspects if this worker crashes: the unfinished messages that were
// enqueued before the given time.
func (s Session) NoteSuspects(ctx context.Context, until time.Time) error {
	return database.Transact(ctx, s.DB, func(tx pgx.Tx) error {
		return database.Exec(ctx, tx, "record the progress of crash recovery", noteSuspectsSQL, s.Worker.String(), s.Server, until)
	})
}

const closeSessionSQL = `SELECT jetbox.close_session($1::text::uuid, $2, $3)`

// Close removes the session. If lost is true, the worker has lost its connection to the server.
func (s Session) Close(ctx context.Context, lost bool) error {
	return database.Transact(ctx, s.DB, func(tx pgx.Tx) error {
		return database.Exec(ctx, tx, "close the worker's session", closeSessionSQL, s.Worker.String(), s.Server, lost)
	})
}
