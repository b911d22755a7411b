// Package daemon has services that live and stop together, and the HTTP server that says how they are.
package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/cenkalti/backoff/v5"
	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"github.com/jetboxhq/jetbox/internal/admin/doctor"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/wait"
	"github.com/jetboxhq/jetbox/migrations"
)

// Service is a part of a daemon. Run blocks until ctx is done, or until the service cannot go on.
type Service interface {
	Run(ctx context.Context) error
}

// Together is several services as one.
type Together []Service

// Run runs them as the function Run does.
func (t Together) Run(ctx context.Context) error { return Run(ctx, t...) }

// Run runs services until ctx is done or one of them stops, and returns when all have stopped.
func Run(ctx context.Context, services ...Service) error {
	g, ctx := errgroup.WithContext(ctx)
	for _, s := range services {
		g.Go(func() error {
			err := s.Run(ctx)
			if err == nil && ctx.Err() == nil {
				err = fmt.Errorf("%T stopped early", s) // else the rest would run on, half a daemon
			}
			if err != nil {
				return failure{err}
			}
			return nil
		})
	}
	return g.Wait()
}

// failure is the cause for which the context of the other services is done. Its other causes are no failure.
type failure struct{ error }

func (f failure) Unwrap() error { return f.error }

// WhenMigrated runs a service once Postgres answers. A schema that this binary cannot work with ends it.
type WhenMigrated struct {
	DB      *pgx.ConnConfig
	Role    string // that the login needs, such as jetbox_relay
	Logger  *slog.Logger
	Service Service
	IsReady func(context.Context) error // of the service

	lacks atomic.Pointer[error] // what the service waits for
}

// Ready returns what the service waits for, or how it is.
func (w *WhenMigrated) Ready(ctx context.Context) error {
	if err := w.lacks.Load(); err != nil && *err != nil {
		return *err
	}
	return w.IsReady(ctx)
}

// Run returns when ctx is done, when the schema is wrong, or with the service.
func (w *WhenMigrated) Run(ctx context.Context) error {
	pause := backoff.NewExponentialBackOff()
	var logged error
	for {
		err := w.check(ctx)
		w.lacks.Store(&err)
		if err == nil {
			return w.Service.Run(ctx)
		}
		if errors.Is(err, migrations.ErrVersion) || errors.Is(err, database.ErrParameter) {
			return err
		}
		if ctx.Err() == nil && !wait.Alike(err, logged) {
			logged = err
			w.Logger.LogAttrs(ctx, slog.LevelWarn, "waiting for Postgres", slog.Any("error", err))
		}
		if !wait.Sleep(ctx, min(pause.NextBackOff(), 5*time.Second)) {
			return nil
		}
	}
}

// currentRoleSQL is another role than the login's after ALTER ROLE ... SET role, and then only its rights count.
const currentRoleSQL = `SELECT current_user`

func (w *WhenMigrated) check(ctx context.Context) error {
	conn, err := database.Open(ctx, w.DB)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }() // it has only read
	pooler, err := doctor.Pooler(ctx, conn)
	if err != nil {
		return err
	}
	err = database.Explain(migrations.Check(ctx, conn))
	if database.IsForbidden(err) {
		who := w.DB.User
		if failed := conn.QueryRow(ctx, currentRoleSQL).Scan(&who); failed != nil {
			return failed
		}
		err = fmt.Errorf("%w: run GRANT %s TO %s", err, w.Role, pgx.Identifier{who}.Sanitize())
	}
	if pooler == nil {
		return err
	}
	if err != nil {
		return fmt.Errorf("%s: %s: %w", pooler.Found, pooler.Fix, err)
	}
	w.Logger.LogAttrs(ctx, slog.LevelError, pooler.Found, slog.String("fix", pooler.Fix))
	return nil
}

// Again starts a service anew when it has ended for a reason that may pass.
type Again struct {
	Service
	Passes func(error) bool // says whether it helps to wait; nil: always
	Ended  string           // what the log says
	Logger *slog.Logger
}

// Run returns when ctx is done, or with an error that does not pass.
func (a Again) Run(ctx context.Context) error {
	for logged := error(nil); ; {
		err := a.Service.Run(ctx)
		if ctx.Err() != nil || a.Passes != nil && !a.Passes(err) {
			return err
		}
		if !wait.Alike(err, logged) {
			logged = err
			a.Logger.LogAttrs(ctx, slog.LevelWarn, a.Ended, slog.Any("error", err))
		}
		if !wait.Sleep(ctx, 2*time.Second) {
			return nil
		}
	}
}
