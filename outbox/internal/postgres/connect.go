// Package postgres opens the relay's connections to the database.
package postgres

import (
	"context"
	"fmt"
	"maps"
	"sync"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/jetboxhq/jetbox/internal/database"
)

// ReaderSettings are the settings for connections that read the outbox. Sequential scans are disabled, because a plan
// that was cached while a table was empty would scan the whole table once it is full.
var ReaderSettings = map[string]string{
	"enable_seqscan": "off", "enable_bitmapscan": "off", "plan_cache_mode": "force_generic_plan",
	"max_parallel_workers_per_gather": "0", "work_mem": "32MB", // enough to sort a chunk in memory
	"tcp_user_timeout": "60s", // long enough that the connection survives while the reader pauses in the middle of a chunk to wait for the publisher
}

// LedgerSettings are the settings for connections that write the ledger. Commits are asynchronous, because losing
// ledger rows in a crash only causes messages to be republished.
var LedgerSettings = map[string]string{"synchronous_commit": "off", "enable_seqscan": "off"}

// Connect opens a connection to the primary that db describes. role is part of its application_name.
func Connect(ctx context.Context, db *pgx.ConnConfig, role string, settings map[string]string) (*pgx.Conn, error) {
	cfg := db.Copy()
	cfg.RuntimeParams["application_name"] = "jetbox relay " + role
	cfg.ValidateConnect = onPrimary
	all := maps.Clone(sessionSettings)
	maps.Copy(all, settings)
	conn, err := database.OpenSession(ctx, cfg, all)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", database.ErrConnect, err)
	}
	return conn, nil
}

// sessionSettings apply to all of the relay's connections. JIT is off because compiling one of the relay's statements takes
// longer than running it. The timeouts release the locks of a relay that is frozen or whose machine has died.
var sessionSettings = map[string]string{
	"synchronous_commit": "on", "idle_in_transaction_session_timeout": "5s",
	"tcp_keepalives_idle": "5", "tcp_keepalives_interval": "2", "tcp_keepalives_count": "3", "tcp_user_timeout": "10s",
	"client_connection_check_interval": "1s", // a standby may be killed while it waits for the leader's lock
}

// onPrimary rejects a standby, whose snapshots do not list the transactions in progress.
func onPrimary(ctx context.Context, conn *pgconn.PgConn) error {
	if err := pgconn.ValidateConnectTargetSessionAttrsPrimary(ctx, conn); err != nil {
		return fmt.Errorf("point DATABASE_URL at the primary: %w", err)
	}
	return nil
}

// Close closes connections within a second.
func Close(conns ...*pgx.Conn) {
	var closing sync.WaitGroup
	for _, conn := range conns {
		closing.Go(func() { _ = database.Close(context.Background(), conn) }) // the server notices a closed socket too
	}
	closing.Wait()
}
