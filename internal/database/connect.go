package database

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/jetboxhq/jetbox/internal/wait"
)

// ErrUnreachable means that the server could not be reached in time.
var ErrUnreachable = errors.New("unreachable")

// ErrParameter replaces a Postgres error about a connection parameter, because the parameter's name may be part of the
// password.
var ErrParameter = errors.New("the database URL has an unknown parameter or an invalid parameter value: correct it, and quote the " +
	"password if it contains a space")

// Open opens a connection with the options of OwnDriver. It does not change cfg.
func Open(ctx context.Context, cfg *pgx.ConnConfig) (*pgx.Conn, error) {
	cfg = cfg.Copy()
	OwnDriver(cfg)
	conn, err := pgx.ConnectConfig(ctx, cfg)
	_, connecting := errors.AsType[*pgconn.ConnectError](err)
	if connecting && slices.Contains([]string{"42704", "22023"}, Code(err)) {
		return nil, ErrParameter
	}
	if connecting {
		err = realCause{err}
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
			return nil, fmt.Errorf("connect to Postgres: %w", err)
		case time.Now().After(deadline) || !wait.Sleep(ctx, pause):
			return nil, fmt.Errorf("%w: connect to Postgres: %w", ErrUnreachable, err)
		}
	}
}

// answered reports whether retrying is pointless: the server rejected the connection, and is neither starting up nor
// out of connections.
func answered(err error) bool {
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return true
	}
	code := Code(err)
	return code != "" && !strings.HasPrefix(code, "57P") && !strings.HasPrefix(code, "53")
}
