package database

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// ErrPooler means that a connection shares its session with other clients, although it needs one of its own.
var ErrPooler = errors.New("the database URL points to a connection pooler in transaction or statement mode, such as PgBouncer, " +
	"but the relay and migrations need a session of their own: use a URL that points directly to Postgres, or to a pooler in session mode " +
	"(set DATABASE_URL, or the option url of the packages for Node and Python)")

// isFromPooler reports whether e comes from PgBouncer, which uses the code 08P01 for all of its errors, or from Supabase's Supavisor, which
// uses XX000. Unlike them, Postgres also names the routine that raised an error.
func isFromPooler(e *pgconn.PgError) bool {
	return (e.Code == "08P01" || e.Code == "XX000") && e.Routine == ""
}

// poolerErrors maps the poolers' messages, which are never translated, to the codes of Postgres.
var poolerErrors = []struct {
	code    string
	message *regexp.Regexp
}{
	{"53300", regexp.MustCompile(`no more connections allowed|connections exceeded|query_wait_timeout|too many (clients|connections)|remaining connection slots`)},
	{"57P03", regexp.MustCompile(`cannot connect|login has been failing|client_login_timeout|server down|shutting down|database system is|does not allow connections|is disabled`)},
	{"57P01", regexp.MustCompile(`server conn crashed|connect (failed|timeout)|terminating connection`)},
	// Supavisor:
	{"53300", regexp.MustCompile(`(?i)max (clients|client connections|pools count) reached|(unable|failed) to check out (a )?connection`)},
	{"57P01", regexp.MustCompile(`connection to database closed|DbHandler exited`)},
}

const (
	// witnesses is the number of additional connections that a probe opens. If a load balancer spreads connections over up to this many
	// poolers, two of the connections still reach the same one.
	witnesses = 4
	// probeTimeout is how long a probe waits for a connection. In session mode, a full pool would keep it waiting indefinitely.
	probeTimeout = 3 * time.Second
	probeValid   = time.Minute
)

// probes caches the result of probing each pooler, by address, user and database.
var probes sync.Map

type probeResult struct {
	shared bool
	at     time.Time
}

// SharesSession reports whether conn goes through a pooler that hands its session to other clients between transactions.
// It changes nothing in the session.
func SharesSession(ctx context.Context, conn *pgx.Conn) (bool, error) {
	return sharesSession(ctx, conn.PgConn(), conn.Config())
}

// IsDirect reports whether conn is known to have no pooler. That is known once SharesSession has been called.
func IsDirect(conn *pgconn.PgConn) bool { return conn.CustomData()[directKey] != nil }

// RequireSession returns ErrPooler unless conn has a session of its own.
func RequireSession(ctx context.Context, conn *pgx.Conn) error {
	return requireSession(ctx, conn.PgConn(), conn.Config())
}

func requireSession(ctx context.Context, conn *pgconn.PgConn, cfg *pgx.ConnConfig) error {
	shared, err := sharesSession(ctx, conn, cfg)
	if shared {
		return ErrPooler
	}
	return err
}

func sharesSession(ctx context.Context, conn *pgconn.PgConn, cfg *pgx.ConnConfig) (bool, error) {
	if IsDirect(conn) {
		return false, nil
	}
	pid, err := backend(ctx, conn)
	if err != nil {
		return false, err
	}
	if pid == strconv.FormatUint(uint64(conn.PID()), 10) { // a pooler announces a made-up process ID
		conn.CustomData()[directKey] = true
		return false, nil
	}
	login := conn.ConnectionInfo()
	key := [3]string{conn.Conn().RemoteAddr().String(), login.User, login.Database}
	if known, ok := probes.Load(key); ok {
		if r, _ := known.(probeResult); time.Since(r.at) < probeValid {
			return r.shared, nil
		}
	}
	shared, err := probe(ctx, conn, cfg, pid)
	if err == nil {
		probes.Store(key, probeResult{shared, time.Now()})
	}
	return shared, err
}

// probe finds out the mode of the pooler behind conn, whose last statement ran in the server process pid. In session
// mode, each connection always reaches the same process, and no two connections reach the same one. In transaction mode,
// a pooler that reuses its most recent server connection breaks the second rule, and any other pooler breaks the first.
func probe(ctx context.Context, conn *pgconn.PgConn, cfg *pgx.ConnConfig, pid string) (shared bool, err error) {
	cfg = withoutSetUp(cfg)
	owners := map[string]*pgconn.PgConn{pid: conn}
	sample := func(ctx context.Context, c *pgconn.PgConn) error {
		var previous string
		if c == conn {
			previous = pid
		}
		for range 3 {
			now, err := backend(ctx, c)
			if err != nil {
				return err
			}
			shared = shared || previous != "" && now != previous || owners[now] != nil && owners[now] != c
			owners[now], previous = c, now
		}
		return nil
	}
	for i := 0; i < witnesses && !shared && err == nil; i++ {
		limited, cancel := context.WithTimeout(ctx, probeTimeout)
		var witness *pgx.Conn
		if witness, err = dial(limited, cfg); err == nil {
			defer func() { _ = witness.Close(ctx) }() // nothing was written, so the error does not matter
			err = sample(limited, witness.PgConn())
		}
		cancel()
	}
	if shared {
		return true, nil
	}
	// If a witness has failed, the pool is full. conn then gets a prompt answer only if it has a session of its own.
	limited, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	err = sample(limited, conn)
	return shared, err
}

// backend returns the ID of the server process that runs the next statement of conn.
func backend(ctx context.Context, conn *pgconn.PgConn) (string, error) {
	results, err := conn.Exec(ctx, `SELECT pg_catalog.pg_backend_pid()`).ReadAll()
	if err != nil {
		return "", fmt.Errorf("check for a connection pooler: %w", err)
	}
	return string(results[0].Rows[0][0]), nil
}

// FindBackend finds the process ID of the transaction's backend. The ID is stored in pid by the time that b has run.
func FindBackend(b *pgx.Batch, conn *pgconn.PgConn, pid *uint32) {
	if *pid = conn.PID(); !IsDirect(conn) {
		b.Queue(`SELECT pg_catalog.pg_backend_pid()`).QueryRow(func(row pgx.Row) error { return row.Scan(pid) })
	}
}
