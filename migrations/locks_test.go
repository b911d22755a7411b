package migrations_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/pressly/goose/v3/lock"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/migrations"
)

// migrators are the two ways to upgrade a database from schema version 96.
var migrators = map[string]func(context.Context, *pgx.ConnConfig) error{
	"up": func(ctx context.Context, db *pgx.ConnConfig) error {
		_, err := migrations.Up(ctx, db)
		return err
	},
	"script": func(ctx context.Context, db *pgx.ConnConfig) error {
		sql, err := migrations.Script(migrations.ScriptOptions{From: 96})
		if err != nil {
			return err
		}
		db = db.Copy()
		db.RuntimeParams["statement_timeout"] = "0"
		// At a stricter level, the script cannot see what another migrator has applied while it waited, and fails.
		db.RuntimeParams["default_transaction_isolation"] = "read committed"
		conn, err := pgx.ConnectConfig(ctx, db)
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		_, err = conn.Exec(ctx, sql)
		return err
	},
}

// withEachMigrator runs test on a database at version 96. The function migrate starts the upgrade in the background.
func withEachMigrator(t *testing.T, test func(t *testing.T, db *pgx.ConnConfig, migrate func() <-chan error)) {
	for name, migrator := range migrators {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db := testenv.Stored(t, "..", release96)
			db.RuntimeParams["idle_session_timeout"] = "0"
			test(t, db, func() <-chan error {
				done := make(chan error, 1)
				go func() { done <- migrator(t.Context(), db) }()
				return done
			})
		})
	}
}

// Two transactions each hold a table that the migration needs, and each then uses all the others. Whichever table the
// migration has locked by then, one of them forms a cycle with it.
func TestMigration_YieldsToTransactionsThatLockTablesInAnyOrder(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	withEachMigrator(t, func(t *testing.T, db *pgx.ConnConfig, migrate func() <-chan error) {
		first, second, observer := connect(t, db), connect(t, db), connect(t, db)
		change(t, first, `BEGIN; SELECT jetbox.schedule('jobs.a', '1', now() + '1 hour')`)
		change(t, second, `BEGIN; SELECT jetbox.every('report', '@daily', 'jobs.a', '1')`)
		done := migrate()
		for _, conn := range []*pgx.Conn{first, second} {
			testenv.Eventually(t, "the migration to wait for a table", func() bool {
				return count(t, observer, `SELECT FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'relation'`) > 0
			})
			change(t, conn, `SELECT jetbox.enqueue('jobs.a', '1'); SELECT FROM jetbox.outbox_status, jetbox.at_work; COMMIT`)
		}
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

// A lock that is not taken in advance is awaited only briefly, so a busy table would keep the migration from ever
// finishing. An event trigger therefore checks that no statement takes a lock that blocks writers to an existing table.
func TestMigration_TakesAllTableLocksInAdvance(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	withEachMigrator(t, func(t *testing.T, db *pgx.ConnConfig, migrate func() <-chan error) {
		conn := connect(t, db)
		change(t, conn, `
CREATE TABLE public.existing AS SELECT oid, relname FROM pg_class WHERE relnamespace = 'jetbox'::regnamespace AND relkind IN ('r', 'p', 'v');
CREATE FUNCTION public.check_locks() RETURNS event_trigger LANGUAGE plpgsql AS $$
DECLARE
	held CONSTANT text[] := ARRAY(SELECT DISTINCT relname || CASE WHEN mode = 'AccessExclusiveLock' THEN ' exclusively' ELSE '' END
		FROM pg_locks JOIN public.existing ON oid = relation
		WHERE pid = pg_backend_pid() AND mode IN ('ShareLock', 'ShareRowExclusiveLock', 'ExclusiveLock', 'AccessExclusiveLock'));
	late text;
	stack text;
BEGIN
	GET DIAGNOSTICS stack = PG_CONTEXT;
	IF tg_event = 'ddl_command_start' THEN
		PERFORM set_config('test.held', held::text, true);
	ELSIF current_setting('lock_timeout') = '10ms'
		AND stack !~ '"ALTER VIEW \S+ OWNER TO' THEN -- this statement takes a lock in advance, and may happen to have 10 ms left
		SELECT min(l) INTO late FROM unnest(held) l WHERE NOT ARRAY[l, l || ' exclusively'] && current_setting('test.held')::text[];
		ASSERT late IS NULL, format('%s locks %s', tg_tag, late);
	END IF;
END $$;
CREATE EVENT TRIGGER before_ddl ON ddl_command_start EXECUTE FUNCTION public.check_locks();
CREATE EVENT TRIGGER after_ddl ON ddl_command_end EXECUTE FUNCTION public.check_locks()`)
		if err := <-migrate(); err != nil {
			t.Error(err)
		}
	})
}

var takeGooseLockSQL = fmt.Sprintf(`SELECT pg_advisory_lock(%d)`, lock.DefaultLockID)

func TestMigration_RunsWhileTheApplicationHoldsGoosesLock(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	withEachMigrator(t, func(t *testing.T, db *pgx.ConnConfig, migrate func() <-chan error) {
		change(t, connect(t, db), takeGooseLockSQL)
		if err := <-migrate(); err != nil {
			t.Error(err)
		}
	})
}
