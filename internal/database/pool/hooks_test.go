package pool_test

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/database/pool"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// acquire returns a connection of a new pool, and its session.
func acquire(t *testing.T, cfg *pgxpool.Config) (*pgx.Conn, *pool.Session) {
	t.Helper()
	db, err := pool.New(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(db.Close)
	conn, err := db.Acquire(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(conn.Release)
	session, err := pool.SessionOf(t.Context(), conn.Conn())
	if err != nil {
		t.Fatal(err)
	}
	return conn.Conn(), session
}

// commit runs sql in a transaction, and sends the reset together with the COMMIT.
func commit(t *testing.T, conn *pgx.Conn, session *pool.Session, sql string) {
	t.Helper()
	if _, err := conn.Exec(t.Context(), "BEGIN; "+sql+"; COMMIT; "+strings.Join(session.ResetSQL(), "; ")); err != nil {
		t.Fatal(err)
	}
}

func TestSession_DoesNotRepeatTheStatementsOfPgxItself(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	if _, err := db.Exec(t.Context(), `CREATE TYPE mood AS ENUM ('good'); CREATE TYPE pair AS (a int, b mood); CREATE TYPE span AS RANGE (subtype = int)`); err != nil {
		t.Fatal(err)
	}
	for _, mode := range []pgx.QueryExecMode{pgx.QueryExecModeCacheStatement, pgx.QueryExecModeCacheDescribe} {
		t.Run(mode.String(), func(t *testing.T) {
			t.Parallel()
			cfg := db.Config()
			cfg.ConnConfig.DefaultQueryExecMode, cfg.ConnConfig.AfterConnect = mode, nil
			cfg.AfterConnect = func(ctx context.Context, conn *pgx.Conn) error {
				if _, err := conn.Exec(ctx, `SET app.region = home`); err != nil {
					return err
				}
				if _, err := conn.LoadType(ctx, "optional"); err == nil {
					t.Error("the optional type exists")
				}
				_, err := conn.LoadTypes(ctx, []string{"mood", "_mood"})
				for _, name := range []string{"mood", "_mood", "pair", "span"} {
					_, failed := conn.LoadType(ctx, name)
					err = errors.Join(err, failed)
				}
				return errors.Join(err, conn.Ping(ctx), conn.DeallocateAll(ctx))
			}
			conn, session := acquire(t, cfg)
			commit(t, conn, session, `SELECT`)
			var trace strings.Builder
			conn.PgConn().Frontend().Trace(&trace, pgproto3.TracerOptions{SuppressTimestamps: true})
			session.Restore(t.Context(), conn)
			if sent := trace.String(); strings.Count(sent, "ReadyForQuery") != 1 || !strings.Contains(sent, "SET app.region") {
				t.Errorf("want only the hook's SET to be repeated, but got:\n%s", sent)
			}
		})
	}
}

func TestSession_RepeatsACopyWithItsRows(t *testing.T) {
	t.Parallel()
	const many = 20_000 // enough rows for several protocol messages
	cfg := testenv.Database(t).Config()
	cfg.AfterConnect = func(ctx context.Context, conn *pgx.Conn) error {
		if _, err := conn.Exec(ctx, `CREATE TEMP TABLE rate (percent int)`); err != nil {
			return err
		}
		text := func(table string, rows io.Reader) error {
			_, err := conn.PgConn().CopyFrom(ctx, rows, `COPY `+table+` FROM STDIN`)
			return err
		}
		_, err := conn.CopyFrom(ctx, pgx.Identifier{"rate"}, []string{"percent"}, pgx.CopyFromSlice(many, func(int) ([]any, error) { return []any{1}, nil }))
		if text("missing", strings.NewReader(strings.Repeat("5\n", 10*many))) == nil || text("rate", strings.NewReader("5\nx\n")) == nil ||
			text("rate", io.MultiReader(strings.NewReader("5\n"), iotest.ErrReader(io.ErrUnexpectedEOF))) == nil {
			t.Error("an invalid COPY has succeeded")
		}
		_, out := conn.PgConn().CopyTo(ctx, io.Discard, `COPY rate TO STDOUT`)
		return errors.Join(err, out, text("rate", strings.NewReader("")), text("rate", strings.NewReader("7\n")))
	}
	conn, session := acquire(t, cfg)
	for range 2 {
		commit(t, conn, session, `DELETE FROM rate WHERE percent = 7`)
		session.Restore(t.Context(), conn)
		var sum int
		if err := conn.QueryRow(t.Context(), `SELECT sum(percent) FROM rate`).Scan(&sum); err != nil || sum != many+7 {
			t.Errorf("the rows add up to %d, %v, want %d", sum, err, many+7)
		}
	}
}
