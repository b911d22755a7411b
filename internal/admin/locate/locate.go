// Package locate decides which NATS server a command connects to.
//
// A server that the user has configured always takes precedence. Otherwise the database decides: if it is served by
// jetbox up or package embedded, only the leader's server is correct, because any other server has stale streams or the
// streams of another installation. The default address is used only for other databases.
package locate

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/nats/fleet"
	"github.com/jetboxhq/jetbox/internal/nats/natsconn"
)

var (
	// ErrNoLeader reports that the database uses the embedded NATS server, and that no process is providing it.
	ErrNoLeader = errors.New("no process is running the embedded NATS server: start jetbox up, or your application's worker")
	// ErrPaused wraps ErrNoLeader, and reports that the relay is paused. No process can become the leader during the pause.
	ErrPaused error = paused{}
	// ErrLeader wraps the error of a connection to the leader's embedded server.
	ErrLeader = errors.New("the leader's embedded NATS server is unreachable")
	// ErrUnset is added to the error when no server is configured, and none is listening on the default address.
	ErrUnset = errors.New("NATS_URL is not set")
	// ErrOverridden is added to the error when a configured server cannot be reached and the database uses the embedded server.
	ErrOverridden = errors.New("this database uses an embedded NATS server (jetbox up or package embedded): unset NATS_URL to connect to it")
)

type paused struct{}

func (paused) Error() string {
	return "the embedded NATS server was stopped while the relay was paused, and cannot start until the relay is resumed: run jetbox resume relay"
}
func (paused) Unwrap() error { return ErrNoLeader }

// noLeader returns the reason why no process is providing the embedded server.
func noLeader(ctx context.Context, db database.DB) error {
	var isPaused bool
	// This query serves only to add advice to the error.
	if err := db.QueryRow(ctx, `SELECT coalesce(paused_until > now(), false) FROM jetbox.relay_lease`).Scan(&isPaused); err == nil && isPaused {
		return ErrPaused
	}
	return ErrNoLeader
}

const embeddedSQL = `SELECT jetbox.nats_is_embedded()`

// notMigrated are the error codes for a missing schema and a missing function.
var notMigrated = []string{"3F000", "42883"}

// IsEmbedded reports whether db is served by jetbox up or package embedded, whether or not such a process is running.
// It returns false for a database that has not been migrated.
func IsEmbedded(ctx context.Context, db database.DB) (embedded bool, err error) {
	err = db.QueryRow(ctx, embeddedSQL).Scan(&embedded)
	if err != nil && !slices.Contains(notMigrated, database.Code(err)) {
		return false, fmt.Errorf("ask Postgres which NATS server to use: %w", err)
	}
	return embedded, nil
}

// Timeout is the timeout for asking Postgres which NATS server to use.
const Timeout = 10 * time.Second

// OperatorDialer returns the dial function of the dashboard and the HTTP API. It calls [Dial] with [Timeout].
func OperatorDialer(ctx context.Context, db database.DB, cfg natsconn.Config, more ...nats.Option) func() (*nats.Conn, error) {
	return func() (*nats.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, Timeout)
		defer cancel()
		return Dial(ctx, db, cfg, "jetbox operator", "_INBOX_operator", more...)
	}
}

// Dial connects to the NATS server that has the streams of db. A connection to an embedded server is closed when it is
// lost, and does not reconnect: the next leader has another server, so the caller must call Dial again.
func Dial(ctx context.Context, db database.DB, cfg natsconn.Config, name, inboxPrefix string, more ...nats.Option) (*nats.Conn, error) {
	if cfg.IsNamed() {
		nc, err := cfg.Dial(name, inboxPrefix, more...)
		if err == nil {
			return nc, nil
		}
		// This query serves only to add advice to the error.
		if embedded, unknown := IsEmbedded(ctx, db); unknown == nil && embedded {
			err = fmt.Errorf("%w; %w", err, ErrOverridden)
		}
		return nil, err
	}
	if leader := fleet.Server(ctx, db); leader != nil {
		nc, err := leader(name, inboxPrefix, append(slices.Clip(more), nats.NoReconnect())...)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", ErrLeader, err)
		}
		return nc, nil
	}
	switch embedded, err := IsEmbedded(ctx, db); {
	case err != nil:
		return nil, err
	case embedded:
		return nil, noLeader(ctx, db)
	}
	nc, err := cfg.Dial(name, inboxPrefix, more...)
	if err != nil {
		return nil, fmt.Errorf("%w (%w)", err, ErrUnset)
	}
	return nc, nil
}
