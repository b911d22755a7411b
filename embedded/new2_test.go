package embedded_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/embedded"
	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// The pool's user has no privileges until a hook has set a role, and the database has no schema yet.
func TestApp_MigratesAndWorksWithTheHooksOfAPoolFromNew2(t *testing.T) {
	t.Parallel()
	for _, hook := range []string{"of the pool", "of the connection"} {
		t.Run(hook, func(t *testing.T) {
			t.Parallel()
			login := testenv.EmptyDatabase(t)
			db, owner := testenv.New2(t, login, "options='-c idle_session_timeout=0'", pgxpool.Options{}), login.User
			login = login.Copy()
			login.User, login.Password = "app_"+strings.ToLower(rand.Text()), "token"
			testenv.Exec(t, db, fmt.Sprintf(`CREATE ROLE %s LOGIN NOINHERIT PASSWORD 'token' IN ROLE %s`, login.User, owner))
			t.Cleanup(func() {
				if _, err := db.Exec(context.Background(), `DROP ROLE `+login.User); err != nil {
					t.Error(err)
				}
			})
			var options pgxpool.Options
			setUp := func(ctx context.Context, conn *pgx.Conn) error {
				_, err := conn.Exec(ctx, `SET app.region = home; SET ROLE `+owner)
				return err
			}
			if options.AfterConnect = setUp; hook == "of the connection" {
				options.AfterConnect, options.Connection.AfterConnect = nil, setUp
			}
			start(t, testenv.New2(t, login, "", options), embedded.Config{}, inbox.OnTx("jobs.a",
				func(ctx context.Context, tx pgx.Tx, _ inbox.Message[int]) (found string, err error) {
					err = tx.QueryRow(ctx, `SELECT current_user || ' ' || current_setting('app.region')`).Scan(&found)
					return found, err
				}))
			testenv.Exec(t, db, `INSERT INTO jetbox.outbox (subject, payload) SELECT 'jobs.a', '1' FROM generate_series(1, 20)`)
			await(t, db, "20", `SELECT count(*) FROM jetbox.inbox WHERE result #>> '{}' = '`+owner+` home'`)
			await(t, db, "true", `SELECT count(*) > 0 FROM pg_stat_activity WHERE datname = current_database() AND application_name LIKE 'jetbox relay%'`)
		})
	}
}

func TestApp_CallsBeforeCloseAsOftenAsAfterConnect(t *testing.T) {
	t.Parallel()
	var open atomic.Int32
	db := testenv.New2(t, testenv.Database(t).Config().ConnConfig, "", pgxpool.Options{
		AfterConnect: func(context.Context, *pgx.Conn) error { open.Add(1); return nil },
		BeforeClose:  func(*pgx.Conn) { open.Add(-1) },
	})
	stop := start(t, db, embedded.Config{}, succeed("jobs.a"))
	if open.Load() == 0 {
		t.Error("AfterConnect has not been called")
	}
	stop()
	testenv.Eventually(t, "every connection to be closed", func() bool { return open.Load() == 0 })
}

func TestRun_DoesNotWaitForAPoolFromNew2ThatCanNeverConnect(t *testing.T) {
	t.Parallel()
	db := testenv.New2(t, testenv.EmptyDatabase(t), "sslmode=sometimes", pgxpool.Options{})
	err := embedded.Run(t.Context(), db, embedded.Config{Dir: t.TempDir(), Logger: slog.New(slog.DiscardHandler)}, succeed("jobs.a"))
	if !strings.Contains(fmt.Sprint(err), "invalid sslmode") {
		t.Errorf("Run = %v, want an error that names the parameter", err)
	}
}
