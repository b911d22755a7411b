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

// address is how to reach the server of the process that leads. Without a URL, that process uses a NATS that runs by
// itself.
type address struct {
	Epoch                          int64
	Owner, URL, Token, Certificate string
}

func (a address) login() Login {
	scheme, host, _ := strings.Cut(a.URL, "://")
	return Login{URL: scheme + "://" + a.Token + "@" + host, Certificate: a.Certificate}
}

// lockName is the text from which jetbox.live_broker derives the advisory lock of the process that announced this
// address.
func (a address) lockName() string { return a.Owner + a.URL + a.Token + a.Certificate }

// appName is what pg_stat_activity shows of the connection by which a member follows. Each member has one.
const appName = "jetbox member"

// queryTimeout limits a query that no caller can cancel.
const queryTimeout = 5 * time.Second

// once runs one statement on a connection of its own. A member needs one too rarely to keep it.
func (c Config) once(ctx context.Context, run func(*pgx.Conn) error) error {
	conn, err := c.connect(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(context.WithoutCancel(ctx)) }() // the statement has ended
	return run(conn)
}

func (c Config) connect(ctx context.Context) (*pgx.Conn, error) {
	cfg, err := c.BeforeConnect.Apply(ctx, c.DB)
	if err != nil {
		return nil, err
	}
	cfg.RuntimeParams["application_name"] = "jetbox member's question"
	database.LastingDriver(cfg)
	database.LastingSessions(&cfg.Config, nil)
	conn, err := pgx.ConnectConfig(ctx, cfg)
	if err != nil {
		return nil, fmt.Errorf("connect to postgres: %w", err)
	}
	return conn, nil
}

const othersSQL = `SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND application_name = $1`

// others returns how many other members there are, or 0 if Postgres does not say.
func (m *Member) others(ctx context.Context) (n int) {
	err := m.cfg.once(ctx, func(conn *pgx.Conn) error { return conn.QueryRow(ctx, othersSQL, appName).Scan(&n) })
	if err != nil {
		m.cfg.Logger.LogAttrs(ctx, slog.LevelDebug, "cannot ask for the other processes", slog.Any("error", err))
	}
	return max(n-1, 0)
}
