package fleet

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/nats/fleet/tunnel"
	"github.com/jetboxhq/jetbox/internal/wait"
)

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
		nc, err := login.dial(name, inboxPrefix, direct(ctx).options(more)...)
		if err == nil {
			return nc, nil
		}
		if serverOtherThan(ctx, db, at) == nil {
			tunneled := func(string) (net.Conn, error) { return dialOnNewSession(ctx, db, at.Certificate) }
			if nc, err = login.fallBack(err, tunneled, name, inboxPrefix, more); err == nil {
				return nc, nil
			}
		}
		if successor := serverOtherThan(ctx, db, at); successor != nil { // a frozen leader may have been replaced in the meantime
			return successor(name, inboxPrefix, more...)
		}
		return nil, err
	}
}

// dialOnNewSession connects to a tunnel endpoint. It opens a Postgres session with the configuration of db, which ends when the
// connection is closed.
func dialOnNewSession(ctx context.Context, db database.DB, peer string) (net.Conn, error) {
	var cfg Config
	switch db := db.(type) {
	case *pgx.Conn:
		cfg.DB = db.Config()
	case *pgxpool.Pool:
		cfg.DB, cfg.BeforeConnect = db.Config().ConnConfig, db.Config().BeforeConnect
	default:
		return nil, fmt.Errorf("cannot open a Postgres session from a %T", db)
	}
	session, err := cfg.connect(ctx)
	if err != nil {
		return nil, err
	}
	endpoint := tunnel.New(rand.Text(), nil)
	open, stop := context.WithCancel(context.WithoutCancel(ctx))
	ended := make(chan error, 1)
	go func() {
		err := endpoint.Listen(open, session)
		for err == nil {
			err = endpoint.Carry(open, session, time.Hour)
		}
		ended <- errors.Join(wait.UnlessDone(open, err), endpoint.Close(open, session), database.Close(open, session))
	}()
	conn := sessionConn{end: sync.OnceValue(func() error {
		stop()
		return <-ended
	})}
	if conn.Conn, err = endpoint.Dial(ctx, peer); err != nil {
		return nil, errors.Join(err, conn.end())
	}
	return conn, nil
}

// sessionConn is a tunneled connection with a Postgres session of its own.
type sessionConn struct {
	net.Conn
	end func() error
}

func (c sessionConn) Close() error { return errors.Join(c.Conn.Close(), c.end()) }
