package database

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/jetboxhq/jetbox/internal/wait"
)

// ErrConnect means that a connection to Postgres could not be opened. It is returned together with the underlying error.
var ErrConnect = errors.New("connect to Postgres")

// ErrNewerSchema means that a newer release has migrated the database, so that migrating up would not help.
var ErrNewerSchema = errors.New("use the newer jetbox that migrated it")

// ErrUnreachable means that the server could not be reached in time.
var ErrUnreachable = errors.New("unreachable")

// ErrParameter means that Postgres has refused a parameter of the connection string.
var ErrParameter = errors.New("the database URL has an unknown parameter or an invalid parameter value")

// defaultConnectTimeout limits an attempt to connect if the application has set no limit. It is the default of pgxpool.
const defaultConnectTimeout = 2 * time.Minute

// This file and package pool open all of jetbox's connections, so that none of them changes a session that other clients share.

// Open opens a connection for jetbox's own statements, which may go through any pooler. It does not change cfg.
func Open(ctx context.Context, cfg *pgx.ConnConfig) (*pgx.Conn, error) {
	cfg = Editable(cfg)
	OwnDriver(cfg)
	OwnSessions(cfg)
	AwaitSession(&cfg.Config)
	conn, err := connect(ctx, cfg)
	if err != nil || cfg.DefaultQueryExecMode != pgx.QueryExecModeCacheStatement {
		return conn, err
	}
	shared, err := sharesSession(ctx, conn.PgConn(), cfg)
	if err == nil && !shared {
		return conn, nil
	}
	_ = conn.Close(ctx) // nothing was written, so the error does not matter
	if err != nil {
		return nil, err
	}
	cfg.DefaultQueryExecMode = pgx.QueryExecModeCacheDescribe // a prepared statement would stay behind in the session
	return connect(ctx, cfg)
}

// ErrNoSession means that the first query on a new connection timed out.
var ErrNoSession = errors.New("the server accepted the connection but did not answer a query: if it is a connection pooler, " +
	"its pool is probably full, so enlarge it or lower worker.concurrency")

// AwaitSession makes a new connection fail with ErrNoSession unless it answers a query within ConnectTimeout. A pooler accepts
// clients even if it has no session for them, and then keeps them waiting for minutes.
func AwaitSession(cfg *pgconn.Config) {
	validate := cfg.ValidateConnect
	cfg.ValidateConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		results, err := conn.Exec(ctx, `SELECT pg_catalog.current_setting('idle_session_timeout', true), pg_catalog.current_setting('transaction_read_only')`).ReadAll()
		if err == nil && len(results) > 0 && len(results[0].Rows) > 0 {
			conn.CustomData()[idleKey], _ = time.ParseDuration(string(results[0].Rows[0][0])) // only units of a minute or more can fail to parse
			if string(results[0].Rows[0][1]) == "on" {
				err = endOutdatedSession(ctx, conn)
			}
		}
		if pgconn.Timeout(err) {
			return ErrNoSession
		}
		if err != nil || validate == nil {
			return err
		}
		return validate(ctx, conn)
	}
}

const idleKey = "jetbox.idle_timeout"

// MayHaveTimedOut reports whether a connection that has been idle for the given time is close to its idle_session_timeout. It detects
// only timeouts shorter than a minute, and only on connections that were opened with AwaitSession.
func MayHaveTimedOut(conn *pgconn.PgConn, idle time.Duration) bool {
	timeout, _ := conn.CustomData()[idleKey].(time.Duration)
	return timeout > 0 && idle > timeout/2
}

// OpenSession opens a connection that has a session of its own, with the settings of LastingSessions, or returns
// ErrPooler. It does not change cfg.
func OpenSession(ctx context.Context, cfg *pgx.ConnConfig, settings map[string]string) (*pgx.Conn, error) {
	cfg = Editable(cfg)
	LastingDriver(cfg)
	AwaitSession(&cfg.Config)
	LastingSessions(cfg, settings)
	return connect(ctx, cfg)
}

func connect(ctx context.Context, cfg *pgx.ConnConfig) (*pgx.Conn, error) {
	conn, err := dial(ctx, cfg)
	for tries := 0; errors.Is(err, errOutdatedSession) && tries < 100; tries++ {
		conn, err = dial(ctx, cfg)
	}
	if errors.Is(err, ErrPooler) {
		return nil, ErrPooler
	}
	_, connecting := errors.AsType[*pgconn.ConnectError](err)
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && connecting && slices.Contains([]string{"42704", "22023"}, e.Code) {
		if strings.Contains(cfg.ConnString(), "password=") { // the parameter may be the rest of the password
			return nil, fmt.Errorf("%w: correct it, and quote or percent-encode the password", ErrParameter)
		}
		return nil, fmt.Errorf("%w (%s): correct or remove it", ErrParameter, e.Message)
	}
	if connecting {
		err = realCause{err}
	}
	if errors.As(err, new(x509.HostnameError)) {
		err = fmt.Errorf("%w: connect with a host name that the certificate has, or use sslmode=verify-ca with the server's CA certificate in sslrootcert", err)
	}
	return conn, err
}

// realCause hides the "server refused TLS" part of an error if the fallback without TLS has failed too. With the
// default sslmode=prefer, only the second failure is relevant.
type realCause struct{ error }

const noTLS = "tls error: server refused TLS connection"

func (c realCause) Unwrap() error { return c.error }

func (c realCause) Error() string {
	lines := strings.Split(c.error.Error(), "\n\t")
	rest := slices.DeleteFunc(slices.Clone(lines), func(line string) bool { return strings.HasSuffix(line, noTLS) })
	if len(rest) < 2 {
		return c.error.Error()
	}
	return rest[0] + " " + strings.Join(rest[1:], "; ")
}

// Connect opens a connection. If the database is unreachable, it retries for the duration given by patience.
func Connect(ctx context.Context, cfg *pgx.ConnConfig, patience time.Duration) (*pgx.Conn, error) {
	deadline := time.Now().Add(patience)
	for pause := 250 * time.Millisecond; ; pause = min(2*pause, time.Second) {
		conn, err := Open(ctx, cfg)
		switch {
		case err == nil, errors.Is(err, ErrParameter):
			return conn, err
		case answered(err):
			return nil, fmt.Errorf("%w: %w", ErrConnect, err)
		case time.Now().After(deadline) || !wait.Sleep(ctx, pause):
			return nil, fmt.Errorf("%w: %w: %w", ErrUnreachable, ErrConnect, err)
		}
	}
}

// answered reports whether retrying is pointless: the server rejected the connection, and is neither starting up nor
// out of connections.
func answered(err error) bool {
	if isBadCertificate(err) || isInvalidInput(err) {
		return true
	}
	code := Code(err)
	return code != "" && !strings.HasPrefix(code, "57P") && !strings.HasPrefix(code, "53")
}

// isBadCertificate reports whether the server's certificate was refused. When pgx verifies the certificate itself, as with verify-ca,
// it returns an x509 error instead of a tls error.
func isBadCertificate(err error) bool {
	return errors.As(err, new(*tls.CertificateVerificationError)) || errors.As(err, new(x509.HostnameError)) ||
		errors.As(err, new(x509.UnknownAuthorityError)) || errors.As(err, new(x509.CertificateInvalidError))
}

// limitsSQL lists the connection limits of the server, the database and the role. The last two do not apply to a superuser.
const limitsSQL = `
FROM pg_catalog.pg_roles r JOIN pg_catalog.pg_database d ON r.rolname = session_user AND d.datname = current_database(), LATERAL (VALUES
	(current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int - coalesce(current_setting('reserved_connections', true)::int, 0), NULL, NULL),
	(CASE WHEN NOT r.rolsuper THEN nullif(d.datconnlimit, -1) END, d.oid, NULL),
	(CASE WHEN NOT r.rolsuper THEN nullif(r.rolconnlimit, -1) END, NULL, r.oid)) AS l (allowed, datid, usesysid)`

// ConnectionLimit returns how many connections Postgres allows the user of db.
func ConnectionLimit(ctx context.Context, db DB) (limit int, err error) {
	return Value[int](ctx, db, "read the connection limit", `SELECT min(l.allowed)`+limitsSQL)
}

const hasRoomSQL = `
SELECT pg_catalog.pg_backend_pid() = $1::bigint AND bool_and(l.allowed > 2 * (SELECT count(*) FROM pg_catalog.pg_stat_activity a
	WHERE a.datid = coalesce(l.datid, a.datid) AND a.usesysid = coalesce(l.usesysid, a.usesysid)))` + limitsSQL

// HasRoom reports whether more than half of the connections that Postgres allows the user of conn are free. Behind a pooler it returns
// false, because the pooler's own limits are unknown.
func HasRoom(ctx context.Context, conn *pgx.Conn) (bool, error) {
	return Value[bool](ctx, conn, "count the free connections", hasRoomSQL, conn.PgConn().PID())
}
