package migrations

import (
	"context"
	"database/sql"
	"errors"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/pressly/goose/v3"

	"github.com/jetboxhq/jetbox/internal/database"
)

// upTables applies the missing numbered files with goose, and returns how many it has applied. Each file begins by taking its table locks.
func upTables(ctx context.Context, cfg *pgx.ConnConfig, ownerOnly bool) (int, error) {
	var steps []*goose.Migration
	for _, m := range numbered(0) {
		steps = append(steps, goose.NewGoMigration(m.Version, &goose.GoFunc{RunTx: func(ctx context.Context, tx *sql.Tx) error {
			script := source(m.File, ownerOnly)
			_, err := tx.ExecContext(ctx, lockFor(script)+script)
			return err
		}}, nil))
	}
	db, err := openForGoose(cfg)
	if err != nil {
		return 0, err
	}
	defer func() { _ = db.Close() }() // every transaction has ended by then
	p, err := goose.NewProvider(goose.DialectPostgres, db, nil, goose.WithGoMigrations(steps...),
		goose.WithTableName("jetbox.migration"), goose.WithSessionLocker(sessionLocker{}), goose.WithDisableGlobalRegistry(true))
	if err != nil {
		return 0, err
	}
	results, err := p.Up(ctx)
	if part, ok := errors.AsType[*goose.PartialError](err); ok {
		results = part.Applied
	}
	return len(results), err
}

// openForGoose returns a database whose connections have a session of their own, and act as the owner of the schema.
func openForGoose(cfg *pgx.ConnConfig) (*sql.DB, error) {
	cfg = database.Editable(cfg)
	database.LastingDriver(cfg)
	database.LastingSessions(cfg, sessionSettings)
	if cfg.Connect2Options == nil {
		return stdlib.OpenDB(*cfg, stdlib.OptionAfterConnect(becomeOwner)), nil
	}
	options, err := database.Connect2Options(cfg)
	if err != nil {
		return nil, err
	}
	hook := options.AfterConnect
	options.AfterConnect = func(ctx context.Context, conn *pgx.Conn) error {
		if hook != nil {
			if err := hook(ctx, conn); err != nil {
				return err
			}
		}
		return becomeOwner(ctx, conn)
	}
	return stdlib.OpenDB2(cfg.Connect2String, stdlib.Options2{Connection: options}), nil
}

// sessionLocker is the lock that goose holds while it applies numbered files.
type sessionLocker struct{}

func (sessionLocker) SessionLock(ctx context.Context, conn *sql.Conn) error {
	_, err := conn.ExecContext(ctx, "SELECT pg_advisory_lock("+migratorLock+")")
	return err
}

func (sessionLocker) SessionUnlock(ctx context.Context, conn *sql.Conn) error {
	_, err := conn.ExecContext(ctx, "SELECT pg_advisory_unlock_all()")
	return err
}
