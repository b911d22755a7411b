package fleet

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// Route is the way in which a process reaches the leader's server.
type Route string

// The routes, in order of preference.
const (
	Local    Route = "local" // the process is the leader
	Direct   Route = "direct"
	Postgres Route = "postgres"
)

// Process is a running member that has connected to the current leader.
type Process struct {
	Name  string `json:"name"`
	Route Route  `json:"route"`
}

// Processes lists the members of db's fleet.
func Processes(ctx context.Context, db database.DB) ([]Process, error) {
	return database.Collect[Process](ctx, db, "list the routes to the leader", `SELECT owner AS name, route FROM jetbox.live_route ORDER BY owner`)
}

// directTimeout limits a direct dial, including its DNS lookup. It is short, because firewalls drop packets silently.
const directTimeout = time.Second

// dialer is a NATS dialer.
type dialer func(address string) (net.Conn, error)

// Dial is called by nats.go.
func (d dialer) Dial(_, address string) (net.Conn, error) { return d(address) }

// options returns the options in "more", followed by the options for a connection that uses d.
func (d dialer) options(more []nats.Option) []nats.Option {
	return append(slices.Clip(more), nats.NoReconnect(), nats.SkipHostLookup(), nats.SetCustomDialer(d))
}

func direct(ctx context.Context) dialer {
	return func(address string) (net.Conn, error) {
		return (&net.Dialer{Timeout: directTimeout}).DialContext(ctx, "tcp", address)
	}
}

// fallBack connects through a tunnel after the direct route has failed. It refuses a leader without a certificate,
// because the token must never pass through Postgres without TLS.
func (a address) fallBack(failed error, tunneled dialer, name, inboxPrefix string, more []nats.Option) (*nats.Conn, error) {
	if a.Certificate == "" {
		return nil, failed
	}
	conn, err := a.dial(name, inboxPrefix, tunneled.options(more)...)
	if err != nil {
		return nil, fmt.Errorf("%w; through Postgres: %w", failed, err)
	}
	return conn, nil
}

// preferDirect retries the direct route while connections go through Postgres, until ctx is done. Once that route works, it closes
// these connections, so that their users dial again.
func (m *Member) preferDirect(ctx context.Context) {
	for wait.Sleep(ctx, m.retryDirect) {
		m.mu.Lock()
		at, route, conns := m.at, m.route, maps.Clone(m.conns)
		m.mu.Unlock()
		if route != Postgres {
			continue
		}
		probe, err := at.dial("jetbox probe", "", direct(ctx).options([]nats.Option{nats.Timeout(directTimeout)})...)
		if err != nil {
			m.cfg.Logger.LogAttrs(ctx, slog.LevelDebug, "the leader still cannot be reached directly", slog.Any("error", err))
			continue
		}
		probe.Close()
		for conn, route := range conns {
			if route == Postgres && ctx.Err() == nil {
				conn.Close()
			}
		}
		m.mu.Lock()
		if m.at == at {
			m.setRoute(Direct)
		}
		m.mu.Unlock()
	}
}

// setRoute records a route that has just worked. The member's route stays Postgres while any connection uses it. The caller holds m.mu.
func (m *Member) setRoute(route Route) {
	for conn, used := range m.conns {
		if conn.IsClosed() {
			delete(m.conns, conn)
		} else if used == Postgres {
			route = Postgres
		}
	}
	if route == Postgres && m.route != Postgres {
		m.cfg.Logger.Info("the leader cannot be reached directly, so jobs arrive through Postgres", slog.String("address", m.at.URL))
	}
	m.route, m.unreachable = route, nil
	wait.Signal(m.changed)
}
