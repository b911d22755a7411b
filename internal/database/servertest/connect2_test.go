package servertest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/database/pool"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestOpenSession_KeepsItsSettingsAfterAHookOfConnect2(t *testing.T) {
	t.Parallel()
	var options pgxpool.Options
	options.Connection.AfterConnect = func(ctx context.Context, conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, `SET statement_timeout = '1s'; SET app.region = home; SET application_name = hook`)
		return err
	}
	cfg := database.Editable(testenv.New2(t, testenv.EmptyDatabase(t), "application_name=shop", options).Config().ConnConfig)
	cfg.RuntimeParams["application_name"] = "jetbox test"
	conn, err := database.OpenSession(t.Context(), cfg, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	for name, want := range map[string]string{"statement_timeout": "0", "app.region": "home", "application_name": "jetbox test"} {
		if got := setting(t, conn, name); got != want {
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}
}

func TestOpenSession_ObeysValidateConnectOfConnect2(t *testing.T) {
	t.Parallel()
	var options pgxpool.Options
	refusal := errors.New("wrong server")
	options.Connection.ValidateConnect = func(context.Context, *pgconn.PgConn, pgconn.ConnectionInfo) error { return refusal }
	cfg := testenv.New2(t, testenv.EmptyDatabase(t), "", options).Config().ConnConfig
	if _, err := database.OpenSession(t.Context(), cfg, nil); !errors.Is(err, refusal) {
		t.Errorf("OpenSession = %v, want the hook's error", err)
	}
}

func TestOpenSession_RefusesAPoolerThatSharesSessionsWithConnect2(t *testing.T) {
	t.Parallel()
	bouncer := testenv.StartPgBouncer(t, testenv.EmptyDatabase(t), "transaction", 5)
	var options pgxpool.Options
	options.Connection.AfterConnect = func(ctx context.Context, conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, `SET app.tenant = a`)
		return err
	}
	cfg := testenv.New2(t, parse(t, bouncer.URL), "", options).Config().ConnConfig
	if _, err := database.OpenSession(t.Context(), cfg, nil); !errors.Is(err, database.ErrPooler) {
		t.Errorf("OpenSession = %v, want ErrPooler", err)
	}
	bouncer.WantUnchanged(t)
}

// pgx would ignore the field, and connect to the database of the connection string.
func TestConnect_RefusesAnotherDatabaseInAConfigurationOfConnect2(t *testing.T) {
	t.Parallel()
	cfg := testenv.New2(t, testenv.EmptyDatabase(t), "", pgxpool.Options{}).Config().ConnConfig
	cfg.Database = "other"
	_, err := database.Connect(t.Context(), cfg, 0)
	if !strings.Contains(fmt.Sprint(err), "change its connection string") || errors.Is(err, database.ErrUnreachable) {
		t.Errorf("Connect = %v, want a final error that names the fix", err)
	}
}

func TestOpen_GivesUpAfterTheConnectTimeoutOfAPoolFromNew2(t *testing.T) {
	t.Parallel()
	options := pgxpool.Options{ConnectTimeout: new(50 * time.Millisecond)}
	options.Connection.PasswordProvider = func(ctx context.Context, _ pgconn.ConnectionInfo) (string, error) {
		if deadline, ok := ctx.Deadline(); !ok || time.Until(deadline) > *options.ConnectTimeout {
			return "", errors.New("the provider does not have the pool's timeout")
		}
		<-ctx.Done()
		return "", ctx.Err()
	}
	db, err := pgxpool.New2(t.Context(), "host=127.0.0.1 user=app", options)
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	if _, err := database.Open(t.Context(), pool.ConfigOf(db).ConnConfig); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("Open = %v, want a timeout", err)
	}
}

func TestOpen_HasADeadlineWithoutAConnectTimeout(t *testing.T) {
	t.Parallel()
	limited := errors.New("the call has a deadline")
	check := func(ctx context.Context) error {
		if _, ok := ctx.Deadline(); ok {
			return limited
		}
		return errors.New("the call could wait indefinitely")
	}
	cfg := parse(t, "host=127.0.0.1 user=app connect_timeout=0")
	cfg.DialFunc = func(ctx context.Context, _, _ string) (net.Conn, error) { return nil, check(ctx) }
	if _, err := database.Open(t.Context(), cfg); !errors.Is(err, limited) {
		t.Errorf("Open = %v", err)
	}
	hook := database.BeforeConnect(func(ctx context.Context, _ *pgx.ConnConfig) error { return check(ctx) })
	if _, err := hook.Apply(t.Context(), cfg); !errors.Is(err, limited) {
		t.Errorf("Apply = %v", err)
	}
}
