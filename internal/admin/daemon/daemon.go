// Package daemon runs the services of a jetbox process as a group, and serves their health checks and metrics over HTTP.
package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/cenkalti/backoff/v7"
	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/wait"
	"github.com/jetboxhq/jetbox/migrations"
)

// Service is one part of a daemon. Run blocks until ctx is done or the service fails.
type Service interface {
	Run(ctx context.Context) error
}

// Func adapts a function to the Service interface.
type Func func(ctx context.Context) error

// Run calls f.
func (f Func) Run(ctx context.Context) error { return f(ctx) }

// Together combines several services into one.
type Together []Service

// Run runs all services in t, like the function [Run].
func (t Together) Run(ctx context.Context) error { return Run(ctx, t...) }

// Run runs services until ctx is done or one of them stops, and returns when all have stopped.
func Run(ctx context.Context, services ...Service) error {
	g, ctx := errgroup.WithContext(ctx)
	for _, s := range services {
		g.Go(func() error {
			err := s.Run(ctx)
			if err == nil && ctx.Err() == nil {
				err = fmt.Errorf("%T stopped early", s) // otherwise the daemon would continue with a service missing
			}
			if err != nil {
				return failure{err}
			}
			return nil
		})
	}
	return g.Wait()
}

// failure marks a context cancellation that was caused by a failed service, as opposed to a normal shutdown.
type failure struct{ error }

func (f failure) Unwrap() error { return f.error }

// WhenMigrated starts a service as soon as Postgres is reachable. It fails if the schema is incompatible with this binary.
type WhenMigrated struct {
	DB      *pgx.ConnConfig
	Role    string // the role that the user must be a member of, such as jetbox_relay
	Logger  *slog.Logger
	Service Service
	IsReady func(context.Context) error // the readiness check of Service
	Limit   int                         // the number of connections that Postgres allows; set before Service runs

	lacks atomic.Pointer[error] // why the service has not started yet
}

// Ready returns the reason why the service has not started, or else the result of its readiness check.
func (w *WhenMigrated) Ready(ctx context.Context) error {
	if err := w.lacks.Load(); err != nil && *err != nil {
		return *err
	}
	return w.IsReady(ctx)
}

// Run waits for Postgres and then runs the service. It returns early if ctx is done or the schema is incompatible.
func (w *WhenMigrated) Run(ctx context.Context) error {
	pause := backoff.NewExponentialBackOff()
	var logged error
	for {
		err := w.check(ctx)
		w.lacks.Store(&err)
		if err == nil {
			return w.Service.Run(ctx)
		}
		if errors.Is(err, migrations.ErrVersion) || errors.Is(err, database.ErrParameter) || errors.Is(err, database.ErrPooler) {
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

// currentRoleSQL returns the role whose privileges apply. It differs from the session user after ALTER ROLE ... SET role.
const currentRoleSQL = `SELECT current_user`

func (w *WhenMigrated) check(ctx context.Context) error {
	conn, err := database.Open(ctx, w.DB)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }() // the connection was only used for reading
	if w.Role == "jetbox_relay" {
		if err := database.RequireSession(ctx, conn); err != nil {
			return err
		}
	}
	if w.Limit, err = database.ConnectionLimit(ctx, conn); err != nil {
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
	return err
}

// Again restarts a service after a temporary error.
type Again struct {
	Service
	Passes func(error) bool // reports whether an error is temporary; if nil, all errors are
	Ended  string           // the message that is logged before a restart
	Logger *slog.Logger
}

// Run runs the service until ctx is done or the service returns a permanent error.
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
