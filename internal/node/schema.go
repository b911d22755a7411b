package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/wait"
	"github.com/jetboxhq/jetbox/migrations"
)

// Schema prepares the database when a process starts.
type Schema struct {
	DB      *pgxpool.Config
	Timeout time.Duration // how long to wait for Postgres; zero means indefinitely
	Waiting func(error)   // called once if Postgres is unreachable
	Migrate func(context.Context, *pgx.ConnConfig) error
	Limit   *int // receives the number of connections that Postgres allows
}

// Prepare waits for Postgres, and calls Migrate if the schema is out of date. A current schema therefore needs no DDL privileges.
// If the server stops meanwhile, Prepare starts again. It refuses a pooler in transaction mode.
//
// Prepare returns the role that the pool's AfterConnect hook switches to, or an empty string if the hook does not switch roles.
func (s Schema) Prepare(ctx context.Context) (role string, err error) {
	for began, reported := time.Now(), false; ; {
		role, err = s.try(ctx)
		if !errors.Is(err, database.ErrUnreachable) || ctx.Err() != nil || s.Timeout > 0 && time.Since(began) > s.Timeout {
			return role, err
		}
		if !reported {
			s.Waiting(err)
		}
		reported = true
		wait.Sleep(ctx, 250*time.Millisecond)
	}
}

func (s Schema) try(ctx context.Context) (role string, err error) {
	db, err := database.BeforeConnect(s.DB.BeforeConnect).Apply(ctx, s.DB.ConnConfig)
	if err != nil {
		// Treat this error as temporary, because the service that issues passwords may be down.
		return "", fmt.Errorf("%w: %w", database.ErrUnreachable, err)
	}
	conn, err := database.Connect(ctx, db, time.Second)
	if err != nil {
		return "", err
	}
	defer func() {
		if err != nil && conn.Ping(ctx) != nil {
			err = fmt.Errorf("%w: %w", database.ErrUnreachable, err)
		}
		_ = conn.Close(ctx) // the connection was only used for reading
	}()
	if err := database.RequireSession(ctx, conn); err != nil { // for the relay of this process
		return "", err
	}
	if s.DB.AfterConnect != nil {
		if err := s.DB.AfterConnect(ctx, conn); err != nil {
			return "", fmt.Errorf("AfterConnect: %w", err)
		}
		if s.DB.BeforeClose != nil {
			defer s.DB.BeforeClose(conn)
		}
		if err := conn.QueryRow(ctx, `SELECT coalesce(nullif(current_user, session_user), '')`).Scan(&role); err != nil {
			return "", fmt.Errorf("look up the current role: %w", err)
		}
		UseRole(db, role)
	}
	if *s.Limit, err = database.ConnectionLimit(ctx, conn); err != nil {
		return "", err
	}
	if err = migrations.Check(ctx, conn); errors.Is(err, migrations.ErrVersion) {
		err = s.Migrate(ctx, db)
	}
	return role, err
}

// UseRole makes the sessions of db start in role, unless role is empty.
func UseRole(db *pgx.ConnConfig, role string) {
	if role != "" {
		db.RuntimeParams["role"] = role
	}
}
