package migrations_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/migrations"
)

func TestMain(m *testing.M) { testenv.Main(m) }

func TestUp_CanBeTakenBackAndRepeated(t *testing.T) {
	t.Parallel()
	db := testenv.EmptyDatabase(t)
	conn := connect(t, db)
	up(t, db)
	first := catalog(t, conn)
	if len(first) < 100 {
		t.Fatalf("the schema has %d objects: the catalog query sees too little", len(first))
	}
	if n, err := migrations.Down(t.Context(), db, 0); err != nil || n != all(t) {
		t.Fatalf("Down = %d, %v, want %d", n, err, all(t))
	}
	var left bool
	if err := conn.QueryRow(t.Context(), `SELECT to_regnamespace('jetbox') IS NOT NULL`).Scan(&left); err != nil || left {
		t.Errorf("the schema is left behind: %t, %v", left, err)
	}
	up(t, db)
	if again := catalog(t, conn); !slices.Equal(first, again) {
		t.Errorf("the second schema differs from the first:\n%v\n%v", first, again)
	}
}

func TestUp_TakesTurns(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	db := testenv.EmptyDatabase(t)
	var g errgroup.Group
	applied := make([]int, 3)
	for i := range applied {
		g.Go(func() (err error) {
			applied[i], err = migrations.Up(t.Context(), db)
			return err
		})
	}
	if err := g.Wait(); err != nil {
		t.Fatal(err)
	}
	if applied[0]+applied[1]+applied[2] != all(t) {
		t.Errorf("applied = %v, want %d together", applied, all(t))
	}
}

func TestUp_ContinuesAnInstallationThatFailedPartway(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	ctx, db := t.Context(), testenv.EmptyDatabase(t)
	conn, err := pgx.ConnectConfig(ctx, db)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(ctx) }()
	if _, err := conn.Exec(ctx, `CREATE SCHEMA jetbox; CREATE TABLE jetbox.dead_letter ()`); err != nil {
		t.Fatal(err)
	}
	before, err := migrations.Up(ctx, db)
	if before == 0 || err == nil || !strings.Contains(err.Error(), "the application has an object with this name") {
		t.Fatalf("Up = %d, %v, want some applied files and an error about the name that is taken", before, err)
	}
	if _, err := conn.Exec(ctx, `DROP TABLE jetbox.dead_letter`); err != nil {
		t.Fatal(err)
	}
	if after, err := migrations.Up(ctx, db); err != nil || before+after != all(t) {
		t.Fatalf("Up = %d, %v after %d files, want %d together", after, err, before, all(t))
	}
	if err := migrations.Check(ctx, conn); err != nil {
		t.Error(err)
	}
}

func TestStatus_ShowsWhatIsApplied(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	db := testenv.EmptyDatabase(t)
	for _, applied := range []bool{false, true} {
		list, err := migrations.Status(t.Context(), db)
		if err != nil || len(list) != all(t) {
			t.Fatalf("Status = %d files, %v, want %d", len(list), err, all(t))
		}
		for _, m := range list {
			if m.Applied != applied {
				t.Errorf("%s applied = %t, want %t", m.File, m.Applied, applied)
			}
		}
		if !applied {
			up(t, db)
		}
	}
}

func TestCheck_NamesAnOlderSchemaAndTheFix(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	db := testenv.EmptyDatabase(t)
	conn := connect(t, db)
	mention(t, migrations.Check(t.Context(), conn), "at version 0", fmt.Sprint("needs version ", migrations.Latest()), "jetbox migrate up")
	up(t, db)
	if err := migrations.Check(t.Context(), conn); err != nil {
		t.Errorf("Check of the latest schema = %v, want nil", err)
	}
}

// change runs SQL that changes the schema or its rows.
func change(t *testing.T, conn *pgx.Conn, sql string) {
	t.Helper()
	if _, err := conn.Exec(t.Context(), sql); err != nil {
		t.Fatal(err)
	}
}

func TestUp_ReplacesFunctionsThatAreNotThoseOfThisBinary(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	db := testenv.EmptyDatabase(t)
	conn := connect(t, db)
	up(t, db)
	first := catalog(t, conn)
	change(t, conn, `CREATE OR REPLACE FUNCTION jetbox.covers(snap pg_snapshot, prev_snap pg_snapshot, pos_id bigint, id bigint, xid xid8) RETURNS boolean
		LANGUAGE sql IMMUTABLE PARALLEL SAFE AS 'SELECT false';
		CREATE OR REPLACE FUNCTION jetbox.schema_state() RETURNS json LANGUAGE sql IMMUTABLE PARALLEL SAFE AS
		$$ SELECT '`+fmt.Sprintf(`{"version": %d, "files": {"functions/relay.sql": "that of another binary"}}`, migrations.Latest())+`'::json $$`)
	mention(t, migrations.Check(t.Context(), conn), "functions", "jetbox migrate up")
	if n, err := migrations.Up(t.Context(), db); n == 0 || err != nil {
		t.Fatalf("Up = %d, %v, want some files", n, err)
	}
	if err := migrations.Check(t.Context(), conn); err != nil {
		t.Errorf("Check = %v, want nil", err)
	}
	if again := catalog(t, conn); !slices.Equal(first, again) {
		t.Errorf("the schema differs from a fresh one:\n%v\n%v", first, again)
	}
}

// A test suite empties all tables that it finds, and a dump without data has none of their rows.
func TestSchema_WorksAfterAllItsTablesWereEmptied(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	db := testenv.EmptyDatabase(t)
	conn := connect(t, db)
	up(t, db)
	change(t, conn, `DO $$ BEGIN
		EXECUTE (SELECT 'TRUNCATE ' || string_agg(oid::regclass::text, ', ') || ' CASCADE' FROM pg_class
			WHERE relnamespace = 'jetbox'::regnamespace AND relkind IN ('r', 'p'));
	END $$`)
	if err := migrations.Check(t.Context(), conn); err != nil {
		t.Errorf("Check = %v, want nil", err)
	}
	if n, err := migrations.Up(t.Context(), db); n != 0 || err != nil {
		t.Errorf("Up = %d, %v, want nothing to do", n, err)
	}
	change(t, conn, `SELECT jetbox.set_up_lease(), jetbox.keep_inbox()`)
	var rows int
	err := conn.QueryRow(t.Context(), `SELECT (SELECT count(*) FROM jetbox.relay_lease) + (SELECT count(*) FROM jetbox.inbox_retention)
		+ (SELECT count(*) FROM jetbox.waiting_era)`).Scan(&rows)
	if err != nil || rows != 3 {
		t.Errorf("rows = %d, %v, want the lease, the inbox's retention and the era", rows, err)
	}
}

// An older jetbox works with this schema, so there is no reason to go back to its own.
func TestDown_UndoesNothingForAnOlderJetbox(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	db := testenv.EmptyDatabase(t)
	up(t, db)
	if _, err := migrations.Down(t.Context(), db, 18); err == nil || !strings.Contains(err.Error(), "the only possible target is 0") {
		t.Errorf("Down to 18 = %v, want an error that says so", err)
	}
	if n, err := migrations.Down(t.Context(), db, 24); n != 0 || err != nil {
		t.Errorf("Down to 24 = %d, %v, want nothing to do", n, err)
	}
	conn := connect(t, db)
	change(t, conn, `CREATE FUNCTION handle(m jetbox.message) RETURNS json LANGUAGE sql AS 'SELECT m.payload'`)
	change(t, conn, `CREATE VIEW letters AS SELECT subject FROM jetbox.dead_letter`)
	const want = ": function public.handle(jetbox.message) depends on type jetbox.message, view public.letters depends on table jetbox.dead_letter. Drop"
	if _, err := migrations.Down(t.Context(), db, 0); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("Down with a handler and a view = %v, want an error that names both", err)
	}
	if err := migrations.Check(t.Context(), conn); err != nil {
		t.Errorf("Check after that = %v, want a schema as before", err)
	}
}

func TestCheck_TakesANewerSchemaOfTheSameThousand(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	db := testenv.EmptyDatabase(t)
	conn := connect(t, db)
	up(t, db)
	pretend := func(version int) {
		if _, err := conn.Exec(t.Context(), `INSERT INTO jetbox.migration (version_id, is_applied) VALUES ($1, true)`, version); err != nil {
			t.Fatal(err)
		}
	}
	pretend(999)
	if n, err := migrations.Up(t.Context(), db); n != 0 || err != nil {
		t.Errorf("Up = %d, %v, want nothing to do", n, err)
	}
	if err := migrations.Check(t.Context(), conn); err != nil {
		t.Errorf("Check = %v, want nil", err)
	}
	_, err := migrations.Down(t.Context(), db, 0)
	mention(t, err, "at version 999", fmt.Sprint("up to ", migrations.Latest()), "newer jetbox")

	pretend(1001)
	_, upErr := migrations.Up(t.Context(), db)
	_, downErr := migrations.Down(t.Context(), db, 0)
	for _, err := range []error{upErr, downErr, migrations.Check(t.Context(), conn)} {
		mention(t, err, "at version 1001", fmt.Sprint("up to ", migrations.Latest()), "newer jetbox")
	}
}

// mention also checks that callers can tell a version mistake from an outage.
func mention(t *testing.T, err error, words ...string) {
	t.Helper()
	if !errors.Is(err, migrations.ErrVersion) {
		t.Fatalf("error = %v, want ErrVersion", err)
	}
	for _, w := range words {
		if !strings.Contains(err.Error(), w) {
			t.Errorf("%q does not mention %q", err, w)
		}
	}
}

// all is how many files a fresh database gets.
func all(t *testing.T) int {
	t.Helper()
	files, err := fs.Glob(os.DirFS("."), "*.sql")
	functions, _ := fs.Glob(os.DirFS("."), "functions/*.sql")
	if err != nil || len(files) < 8 || len(functions) == 0 {
		t.Fatalf("files = %d and %d, %v", len(files), len(functions), err)
	}
	return len(files) + len(functions)
}

func up(t *testing.T, db *pgx.ConnConfig) {
	t.Helper()
	if n, err := migrations.Up(t.Context(), db); err != nil || n != all(t) {
		t.Fatalf("Up = %d, %v, want %d", n, err, all(t))
	}
}

func connect(t *testing.T, db *pgx.ConnConfig) *pgx.Conn {
	t.Helper()
	conn, err := pgx.ConnectConfig(t.Context(), db)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close(t.Context()) }) // the database is dropped next
	change(t, conn, `SET idle_session_timeout = 0`)   // the connection waits while the test migrates, which takes long on a busy machine
	return conn
}

// catalogSQL lists what the migrations made, with the definitions and the
// rights; goose's own table is not theirs.
const catalogSQL = `
WITH relation AS (
	SELECT c.oid AS rel, c.oid::regclass AS name, relkind, relacl, reloptions, relpartbound FROM pg_class c
	WHERE c.relnamespace = 'jetbox'::regnamespace AND c.relname NOT LIKE 'migration%'
)
SELECT concat_ws(' ', 'relation', name, relkind, relacl, reloptions, pg_get_partkeydef(rel), pg_get_expr(relpartbound, rel)) FROM relation
UNION ALL
SELECT concat_ws(' ', 'column', name, attname, atttypid::regtype, attnotnull, attidentity, attacl, pg_get_expr(adbin, adrelid))
FROM relation JOIN pg_attribute ON attrelid = rel LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
WHERE attnum > 0 AND NOT attisdropped
UNION ALL
SELECT concat_ws(' ', 'constraint', name, conname, pg_get_constraintdef(c.oid)) FROM relation JOIN pg_constraint c ON conrelid = rel
WHERE contype <> 'n' -- the columns say so, and only some versions have a constraint for it
UNION ALL
SELECT concat_ws(' ', 'index', pg_get_indexdef(rel)) FROM relation WHERE relkind IN ('i', 'I')
UNION ALL
SELECT concat_ws(' ', 'view', name, pg_get_viewdef(rel)) FROM relation WHERE relkind = 'v'
UNION ALL
SELECT concat_ws(' ', 'trigger', name, pg_get_triggerdef(t.oid)) FROM relation JOIN pg_trigger t ON tgrelid = rel
UNION ALL
SELECT concat_ws(' ', 'function', oid::regprocedure, ARRAY (
	SELECT a::text FROM unnest(coalesce(proacl, acldefault('f', proowner))) WITH ORDINALITY AS k (a, n) ORDER BY a::text LIKE '=%', n), pg_get_functiondef(oid)) FROM pg_proc WHERE pronamespace = 'jetbox'::regnamespace
UNION ALL
SELECT concat_ws(' ', 'type', oid::regtype, typtype) FROM pg_type WHERE typnamespace = 'jetbox'::regnamespace AND typname !~ '^_?migration'
UNION ALL
SELECT concat_ws(' ', 'schema', nspname, nspacl) FROM pg_namespace WHERE nspname = 'jetbox' AND nspacl IS NOT NULL AND nspacl::text ~ 'producer'
ORDER BY 1`

func catalog(t *testing.T, conn *pgx.Conn) []string {
	t.Helper()
	rows, err := conn.Query(t.Context(), catalogSQL)
	if err != nil {
		t.Fatal(err)
	}
	list, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		t.Fatal(err)
	}
	return list
}

// An owner that may not create roles needs none created.
func TestUp_TakesRolesThatAnAdministratorHasMade(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	testenv.Database(t) // the roles exist from here on
	cfg := testenv.EmptyDatabase(t)
	admin, err := pgx.ConnectConfig(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	change(t, admin, `SET idle_session_timeout = 0`) // the connection waits while the test migrates
	owner := cfg.Database + "_owner"
	for _, sql := range []string{"CREATE ROLE " + owner + " LOGIN PASSWORD 'x'", "ALTER DATABASE " + cfg.Database + " OWNER TO " + owner} {
		if _, err := admin.Exec(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() {
		ctx := context.Background()
		_, err := admin.Exec(ctx, "REASSIGN OWNED BY "+owner+" TO CURRENT_USER; DROP OWNED BY "+owner+"; DROP ROLE "+owner)
		if err := errors.Join(err, admin.Close(ctx)); err != nil {
			t.Error(err)
		}
	})
	cfg.User, cfg.Password = owner, "x"
	if n, err := migrations.Up(t.Context(), cfg); err != nil || n == 0 {
		t.Errorf("Up = %d, %v, want the schema", n, err)
	}
}
