package fleet

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// pollEvery is how often a member polls for the leader's address, because a notification can be lost in a failover.
const pollEvery = 30 * time.Second

// rejoinTime is how long a member waits, after reconnecting to Postgres, for the leader to reconnect too. After that, the member
// discards the leader's address.
const rejoinTime = 3 * time.Second

// follow keeps m.at up to date and carries the tunnel until ctx is done. While Postgres is unavailable, the last known
// address stays in use.
func (m *Member) follow(ctx context.Context) {
	for ctx.Err() == nil {
		if err := m.listen(ctx); ctx.Err() == nil {
			m.cfg.Logger.LogAttrs(ctx, slog.LevelDebug, "cannot query the leader's address, will retry", slog.Any("error", err))
			m.setUnread(fmt.Errorf("cannot read the leader's address from Postgres: %w", database.Explain(err)))
			wait.Sleep(ctx, time.Second)
		}
	}
}

func (m *Member) setUnread(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.unread = err
}

// joinSQL takes the lock that tells jetbox.live_broker that this process is connected to this database. The lock is
// shared, so an earlier session of this process that Postgres has not yet closed cannot block it. The notification makes
// the other members read the address again, in case this process is the leader and has reconnected.
const joinSQL = `
WITH locked AS MATERIALIZED (SELECT pg_advisory_lock_shared(1784832610, hashtext($1)))
SELECT set_config('application_name', $2, false), pg_notify('jetbox_broker', '') FROM locked`

func (m *Member) listen(ctx context.Context) error {
	conn, err := m.cfg.connect(ctx)
	if err != nil {
		return err
	}
	// The error is ignored, because the connection has no open transaction.
	defer func() { _ = database.Close(ctx, conn) }()
	if err := m.tunnel.Listen(ctx, conn); err != nil { // before the lock makes this process's address visible
		return err
	}
	if err := database.Exec(ctx, conn, "join the fleet", joinSQL, m.own.lockName(), appName); err != nil {
		return err
	}
	if err := database.Exec(ctx, conn, "listen", `LISTEN jetbox_broker`); err != nil {
		return err
	}
	for joined := time.Now(); ; {
		at, err := readAddress(ctx, conn)
		if err != nil {
			return err
		}
		m.setUnread(nil)
		next := pollEvery
		if left := rejoinTime - time.Since(joined); at == (address{}) && left > 0 {
			next = left
		} else {
			m.setAddress(at)
		}
		if err := m.tunnel.Carry(ctx, conn, next); ctx.Err() != nil {
			return m.tunnel.Close(ctx, conn)
		} else if err != nil {
			return err
		}
	}
}

const addressSQL = `SELECT epoch, owner, url, relay_token, certificate FROM jetbox.live_broker`

// readAddress returns the leader's address, which is zero if no leader is connected to this database.
func readAddress(ctx context.Context, conn *pgx.Conn) (at address, err error) {
	err = conn.QueryRow(ctx, addressSQL).Scan(&at.Epoch, &at.Owner, &at.URL, &at.Token, &at.Certificate)
	if err != nil && !errors.Is(err, pgx.ErrNoRows) {
		return address{}, fmt.Errorf("read the leader's address: %w", err)
	}
	return at, nil
}

// setAddress records the leader's address, and closes the connections to a server that no longer has the streams.
func (m *Member) setAddress(at address) {
	m.mu.Lock()
	same, ending, conns := m.at == at, m.ending, m.conns
	if !same {
		// A leader that is re-elected, as after a restart of Postgres, keeps its streams. Closing the connections would leave
		// the messages in flight unacknowledged until their AckWait has passed.
		if at.lockName() == m.at.lockName() && at.Epoch == m.at.Epoch+1 {
			conns = nil
		} else {
			m.conns, m.route = map[*nats.Conn]Route{}, ""
		}
		m.move()
		m.at, m.unreachable = at, nil
		m.here, m.move = context.WithCancel(context.Background())
		wait.Signal(m.changed)
	}
	m.mu.Unlock()
	if same || ending {
		return
	}
	for conn := range conns {
		conn.Close()
	}
	if m.cfg.Moved != nil && at.URL != "" {
		m.cfg.Moved(at.login())
	}
}
