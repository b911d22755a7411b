package servertest

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestOpenSession_KeepsItsSettingsAfterAHookOfConnect2(t *testing.T) {
	t.Parallel()
	var options pgxpool.Options
	options.Connection.AfterConnect = func(ctx context.Context, conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, `SET statement_timeout = '1s'; SET app.region = home`)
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
