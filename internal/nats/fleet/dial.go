package fleet

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/nats/natsconn"
)

const (
	// patience is how long Dial waits for a leader to be elected.
	patience = 10 * time.Second
	// askAgain is how long Dial waits before retrying a server that refused the connection.
	askAgain = 200 * time.Millisecond
	// outOfReach is how long to dial the leader's address before reporting it as unreachable. It is longer than the
	// lease, so a leader that has died is replaced first.
	outOfReach = 6 * time.Second
)

var (
	errNoLeader = errors.New("no leader has been elected yet, or the leader uses an external NATS server, so there is no embedded server to connect to")
	errUnread   = errors.New("this process is still waiting for Postgres, or for a connection pooler, in order to read the leader's address")
	errOutside  = errors.New("the leader uses an external NATS server, but this process has none configured: set NATS_URL for this process too")
	errMoved    = errors.New("another process has become the leader")
	errEnding   = errors.New("this process is shutting down")
)

// Dial connects to the leader's server, waiting for a leader to be elected if necessary. It abandons an address as soon
// as the leader changes, because dialing a dead machine takes many seconds to time out. The connection is closed when
// another process becomes the leader.
func (m *Member) Dial(name, inboxPrefix string, more ...nats.Option) (*nats.Conn, error) {
	began := time.Now()
	for {
		m.mu.Lock()
		at, here, ending := m.at, m.here, m.ending
		m.mu.Unlock()
		if ending {
			return nil, errEnding
		}
		err := errNoLeader
		if at.Epoch > 0 {
			err = errOutside
		}
		next := patience
		if at.URL != "" {
			var conn *nats.Conn
			if conn, err = m.dial(here, at, name, inboxPrefix, more); err == nil {
				return conn, nil
			}
			if next = askAgain; m.tunnel.Trouble() != nil {
				next = 10 * askAgain // each attempt would make Postgres list its locks
			}
		}
		if at.URL != "" && at.Owner != m.cfg.Owner && time.Since(began) > m.outOfReach {
			m.reportUnreachable(here, at, err)
		}
		if time.Since(began) > patience {
			return nil, m.explain(at, err)
		}
		select {
		case <-here.Done():
			began = time.Now()
		case <-time.After(next):
		}
	}
}

// explain returns a more specific error if the reason for a failed dial is known, and err otherwise.
func (m *Member) explain(at address, err error) error {
	if at.Owner == m.cfg.Owner {
		return cmp.Or(m.server.Trouble(), err)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if at == (address{}) {
		return cmp.Or(m.unread, err)
	}
	return cmp.Or(m.unreachable, err)
}

// dial connects to one address, and gives up if the leader changes.
func (m *Member) dial(here context.Context, at address, name, inboxPrefix string, more []nats.Option) (*nats.Conn, error) {
	target, route := at, Direct
	if at.Owner == m.cfg.Owner && at.URL == m.own.URL {
		// Use the loopback address, so that the leader's own worker can connect even if the advertised address is wrong.
		target, route = m.loopback(), Local
	}
	conn, err := target.dial(name, inboxPrefix, direct(here).options(more)...)
	if err != nil && route == Direct {
		route = Postgres
		conn, err = at.fallBack(err, func(string) (net.Conn, error) { return m.tunnel.Dial(here, at.Certificate) }, name, inboxPrefix, more)
	}
	if err != nil {
		return nil, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.at != at {
		conn.Close()
		return nil, errMoved
	}
	m.conns[conn] = route
	m.setRoute(route)
	return conn, nil
}

func (a address) dial(name, inboxPrefix string, more ...nats.Option) (*nats.Conn, error) {
	if a.Certificate != "" {
		roots := x509.NewCertPool()
		if !roots.AppendCertsFromPEM([]byte(a.Certificate)) {
			return nil, errors.New("the certificate in jetbox.broker is invalid")
		}
		more = append(more[:len(more):len(more)], nats.Secure(&tls.Config{MinVersion: tls.VersionTLS13, RootCAs: roots}))
	}
	return natsconn.Config{URL: a.URL, Token: a.Token}.Dial(name, inboxPrefix, more...)
}
