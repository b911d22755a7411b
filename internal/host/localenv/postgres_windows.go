package localenv

import (
	"context"
	"errors"
)

// ErrNoPostgres reports that no server is started on Windows. Its text tells a person what to do.
var ErrNoPostgres = errors.New(`jetbox cannot start Postgres on Windows; use one of these options:
  your own server  set DATABASE_URL=postgres://user:password@host:5432/database
  WSL              run jetbox for Linux in it`)

// StartPostgres returns ErrNoPostgres.
func StartPostgres(context.Context, string, ...string) (*Postgres, error) { return nil, ErrNoPostgres }
