package fleet

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
)

// address describes how to reach the leader's NATS server. An empty URL means that the leader uses an external NATS.
type address struct {
	Epoch                          int64
	Owner, URL, Token, Certificate string
}

func (a address) login() Login {
	scheme, host, _ := strings.Cut(a.URL, "://")
	if scheme == "nats" { // the server listens only on the loopback interface, where TLS is optional
		a.Certificate = ""
	}
	return Login{URL: scheme + "://" + a.Token + "@" + host, Certificate: a.Certificate}
}

// lockName returns the text from which the key of an advisory lock is derived. The process that announced this address holds
// that lock, and jetbox.live_broker checks for it.
func (a address) lockName() string { return a.Owner + a.URL + a.Token + a.Certificate }

// appName is the application_name of the connection on which a member follows the leader. Each member has one such
// connection.
const appName = "jetbox member"

// queryTimeout limits a query that no caller can cancel.
const queryTimeout = 5 * time.Second

// once calls run with a temporary Postgres connection. Members need such a connection too rarely to keep it open.
func (c Config) once(ctx context.Context, run func(*pgx.Conn) error) error {
	conn, err := c.connect(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = database.Close(ctx, conn) }() // the statement has already finished
	return run(conn)
}

func (c Config) connect(ctx context.Context) (*pgx.Conn, error) {
	cfg, err := c.BeforeConnect.Apply(ctx, c.DB)
	if err != nil {
		return nil, err
	}
	cfg.RuntimeParams["application_name"] = "jetbox member query"
	conn, err := database.OpenSession(ctx, cfg, nil)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", database.ErrConnect, err)
	}
	return conn, nil
}

const othersSQL = `SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND application_name = $1`

// others returns the number of other members, or 0 if the query fails.
func (m *Member) others(ctx context.Context) (n int) {
	err := m.cfg.once(ctx, func(conn *pgx.Conn) error { return conn.QueryRow(ctx, othersSQL, appName).Scan(&n) })
	if err != nil {
		m.cfg.Logger.LogAttrs(ctx, slog.LevelDebug, "could not count the other processes", slog.Any("error", err))
	}
	return max(n-1, 0)
}
