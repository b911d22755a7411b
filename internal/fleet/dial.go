package fleet

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"net"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/natsconn"
	"github.com/jetboxhq/jetbox/internal/wait"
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
			next = askAgain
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
	return cmp.Or(m.unreachable, err)
}

// dial connects to one address, and gives up if the leader changes.
func (m *Member) dial(here context.Context, at address, name, inboxPrefix string, more []nats.Option) (*nats.Conn, error) {
	target := at
	if at.Owner == m.cfg.Owner && at.URL == m.own.URL {
		// Use the loopback address, so that the leader's own worker can connect even if the advertised address is wrong.
		target = m.loopback()
	}
	conn, err := target.dial(name, inboxPrefix, append(more[:len(more):len(more)], nats.NoReconnect(), nats.SetCustomDialer(dialer{here}))...)
	if err != nil {
		return nil, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.at != at {
		conn.Close()
		return nil, errMoved
	}
	maps.DeleteFunc(m.conns, func(c *nats.Conn, _ bool) bool { return c.IsClosed() })
	m.conns[conn] = true
	if m.unreachable != nil {
		m.unreachable = nil
		wait.Signal(m.changed)
	}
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

const serverSQL = `SELECT url, certificate, relay_token, worker_token, operator_token FROM jetbox.live_broker`

// Server returns a function that connects to the leader's embedded server. It is meant for commands, which are not members. It
// returns nil if no leader with an embedded server is connected to this database, as is the case for a copy of a database, or
// if the role of db has no token.
//
// The inbox prefix selects the NATS user: _INBOX_worker logs in as the worker, _INBOX_operator and _INBOX_doctor as the
// operator, and any other prefix as the relay. The connection fails if the role of db may not use that user.
func Server(ctx context.Context, db database.DB) func(name, inboxPrefix string, more ...nats.Option) (*nats.Conn, error) {
	return serverOtherThan(ctx, db, address{})
}

// serverOtherThan implements Server, but returns nil if the leader still has the address that failed.
func serverOtherThan(ctx context.Context, db database.DB, failed address) func(string, string, ...nats.Option) (*nats.Conn, error) {
	var at address
	var relay, worker, operator string
	err := db.QueryRow(ctx, serverSQL).Scan(&at.URL, &at.Certificate, &relay, &worker, &operator)
	if err != nil || at.URL == "" || at == failed || cmp.Or(relay, worker, operator) == "" {
		return nil
	}
	tokens := map[string]string{"_INBOX_worker": worker, "_INBOX_operator": operator, "_INBOX_doctor": operator}
	return func(name, inboxPrefix string, more ...nats.Option) (*nats.Conn, error) {
		login := at
		if login.Token = cmp.Or(tokens[inboxPrefix], relay); login.Token == "" {
			return nil, fmt.Errorf("this Postgres role is not allowed to connect to the embedded NATS server as %q: "+
				"commands need jetbox_operator or jetbox_api, and a worker needs jetbox_worker", name)
		}
		nc, err := login.dial(name, inboxPrefix, more...)
		if err != nil { // a frozen leader may have been replaced before the connection timed out
			if successor := serverOtherThan(ctx, db, at); successor != nil {
				return successor(name, inboxPrefix, more...)
			}
		}
		return nc, err
	}
}

// dialer is a NATS dialer that is cancelled by its context.
type dialer struct{ ctx context.Context }

// Dial is called by nats.go.
func (d dialer) Dial(network, address string) (net.Conn, error) {
	return (&net.Dialer{Timeout: 5 * time.Second}).DialContext(d.ctx, network, address)
}
