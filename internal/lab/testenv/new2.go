package testenv

import (
	"context"
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

// New2 returns a pool from pgxpool.New2 for the database of db. settings are added to its connection string. The host name and the
// password are known only to callbacks in the pool's options, so a connection that ignores the options fails.
func New2(t testing.TB, db *pgx.ConnConfig, settings string, options pgxpool.Options) *pgxpool.Pool {
	t.Helper()
	options.Connection.LookupFunc = func(ctx context.Context, _ string) ([]string, error) { return db.LookupFunc(ctx, db.Host) }
	options.Connection.PasswordProvider = func(context.Context, pgconn.ConnectionInfo) (string, error) { return db.Password, nil }
	pool, err := pgxpool.New2(t.Context(), fmt.Sprintf("host=postgres.invalid port=%d user=%s dbname=%s %s", db.Port, db.User, db.Database, settings), options)
	require(t, "open database", err)
	t.Cleanup(pool.Close)
	return pool
}
