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

// ErrUnreachable reports a server that did not answer in time.
var ErrUnreachable = errors.New("unreachable")

// ErrParameter stands for what Postgres says about a parameter: its name may be a part of the password.
var ErrParameter = errors.New("the URL of the database has a parameter that Postgres does not know, or a wrong value of one: " +
	"correct it, and put a password with a space in quotes")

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

// realCause leaves out of an error that the server has no TLS, if the attempt without TLS has failed too. With
// sslmode=prefer, which is the default, only the second failure is one.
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

// Connect opens a connection. For as long as patience lasts, it waits for a database that does not answer yet.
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

// answered reports that waiting does not help: the server refused us, and is neither starting up nor full.
func answered(err error) bool {
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return true
	}
	code := Code(err)
	return code != "" && !strings.HasPrefix(code, "57P") && !strings.HasPrefix(code, "53")
}
