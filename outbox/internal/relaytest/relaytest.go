// Package relaytest provides Postgres connections with the relay's settings, for tests of the relay's packages.
package relaytest

import (
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/outbox/internal/postgres"
)

// Connect returns a connection with the relay's settings, which is closed when the test ends.
func Connect(t testing.TB, db *pgxpool.Pool) *pgx.Conn {
	t.Helper()
	// Disable the relay's idle transaction timeout, so that a test can leave a transaction open for as long as it needs.
	conn, err := postgres.Connect(t.Context(), db.Config().ConnConfig, "test", map[string]string{"idle_in_transaction_session_timeout": "0"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { postgres.Close(conn) })
	return conn
}

// ConnectTwo creates a database for the test and returns two connections to it.
func ConnectTwo(t testing.TB) (a, b *pgx.Conn) {
	t.Helper()
	db := testenv.Database(t)
	return Connect(t, db), Connect(t, db)
}
