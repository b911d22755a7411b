// Package postgres opens the relay's connections to the database.
package postgres

import (
	"context"
	"fmt"
	"maps"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/jetboxhq/jetbox/internal/database"
)

// ReaderSettings are for connections that read the outbox. With enable_seqscan, a plan that was made while a table was
// empty would read all of it when it is full.
var ReaderSettings = map[string]string{
	"enable_seqscan": "off", "enable_bitmapscan": "off", "plan_cache_mode": "force_generic_plan",
	"max_parallel_workers_per_gather": "0", "work_mem": "32MB", // a chunk sorts in memory
	"tcp_user_timeout": "60s", // a chunk waits, half read, while a batch is published
}

// LedgerSettings are for connections that write the ledger. They need not wait for the disk: what a crash takes back of
// the ledger is published again.
var LedgerSettings = map[string]string{"synchronous_commit": "off", "enable_seqscan": "off"}

// Connect opens a connection to the primary that db describes. Role names it in pg_stat_activity.
func Connect(ctx context.Context, db *pgx.ConnConfig, role string, settings map[string]string) (*pgx.Conn, error) {
	cfg := db.Copy()
	cfg.RuntimeParams["application_name"] = "jetbox relay " + role
	maps.Copy(cfg.RuntimeParams, sessionParams)
	cfg.ValidateConnect = onPrimary
	// A relay whose machine is gone, or which is frozen, may hold locks: the time limit frees them for the next relay.
	limits := map[string]string{"idle_in_transaction_session_timeout": "5s"}
	maps.Copy(limits, settings)
	database.LastingDriver(cfg)
	database.LastingSessions(&cfg.Config, limits)
	conn, err := pgx.ConnectConfig(ctx, cfg)
	if err != nil {
		return nil, fmt.Errorf("connect to postgres: %w", err)
	}
	return conn, nil
}

// sessionParams go with the first message of a connection: a pooler, in which the relay's locks would get lost, refuses
// them. To compile one of the relay's statements would take longer than to run it.
var sessionParams = map[string]string{
	"jit": "off", "synchronous_commit": "on",
	"tcp_keepalives_idle": "5", "tcp_keepalives_interval": "2", "tcp_keepalives_count": "3", "tcp_user_timeout": "10s",
}

// onPrimary refuses a standby, where a snapshot does not show what is in progress.
func onPrimary(ctx context.Context, conn *pgconn.PgConn) error {
	if err := pgconn.ValidateConnectTargetSessionAttrsPrimary(ctx, conn); err != nil {
		return fmt.Errorf("point DATABASE_URL at the primary: %w", err)
	}
	return nil
}

// Close closes connections within a second.
func Close(conns ...*pgx.Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	for _, conn := range conns {
		conn.Close(ctx) // best effort: the server notices a closed socket too
	}
}
