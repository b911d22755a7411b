package pool_test

import (
	"context"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/database/pool"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestSession_IsNotPassedOnByPgBouncerAfterAFailedReset(t *testing.T) {
	t.Parallel()
	for name, fail := range map[string]func(*testing.T, *pgx.Conn, *pool.Session){
		"the reset fails": func(t *testing.T, conn *pgx.Conn, session *pool.Session) {
			t.Helper()
			reset := strings.Replace(strings.Join(session.ResetSQL(), "; "), "DISCARD TEMP", "SELECT 1 / 0", 1)
			if _, err := conn.Exec(t.Context(), `BEGIN; SET app.region = elsewhere; COMMIT; `+reset); err == nil {
				t.Error("the reset has succeeded")
			}
			_ = conn.Close(t.Context())
		},
		"a hook's statement fails": func(t *testing.T, conn *pgx.Conn, session *pool.Session) {
			t.Helper()
			commit(t, conn, session, `SELECT`)
			session.Restore(t.Context(), conn)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			bouncer := testenv.StartPgBouncer(t, testenv.Database(t).Config().ConnConfig, "session", 10, "connect_query='SET app.region = home'", "server_reset_query =")
			cfg, err := pgxpool.ParseConfig(bouncer.URL)
			if err != nil {
				t.Fatal(err)
			}
			cfg.AfterConnect = func(ctx context.Context, conn *pgx.Conn) error {
				_, err := conn.Exec(ctx, `CREATE TABLE public.once ()`) // fails when it is repeated
				return err
			}
			conn, session := acquire(t, cfg)
			if fail(t, conn, session); !conn.IsClosed() {
				t.Fatal("the connection is still open")
			}
			for range 10 { // each client has a different session
				other, err := pgx.Connect(t.Context(), bouncer.URL+"&default_query_exec_mode=exec")
				if err != nil {
					t.Fatal(err)
				}
				defer func() { _ = other.Close(context.Background()) }()
				var region string
				if err := other.QueryRow(t.Context(), `SELECT current_setting('app.region')`).Scan(&region); err != nil || region != "home" {
					t.Errorf("another client has the region %q, %v", region, err)
				}
			}
		})
	}
}
