package migrations_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/migrations"
)

// loginCalledJetbox starts a server whose only role has the same name as the schema, as with POSTGRES_USER=jetbox.
func loginCalledJetbox(t *testing.T) *pgx.ConnConfig {
	t.Helper()
	cfg, err := pgx.ParseConfig(testenv.OwnPostgres(t, t.TempDir()).URL())
	if err != nil {
		t.Fatal(err)
	}
	conn := connect(t, cfg)
	must(t, conn, `CREATE ROLE jetbox SUPERUSER LOGIN PASSWORD 'jetbox'`)
	cfg = cfg.Copy()
	cfg.User, cfg.Password, cfg.Database = "jetbox", "jetbox", "jetbox"
	return cfg
}

func TestUp_KeepsTheTablesOfALoginCalledJetboxOutOfItsSchema(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	db := loginCalledJetbox(t)
	up(t, db)
	conn := connect(t, db)
	must(t, conn, `CREATE TABLE subject (id int)`) // jetbox has a table of this name too
	must(t, conn, `CREATE TABLE orders (id serial)`)
	var where string
	if err := conn.QueryRow(t.Context(), `SELECT 'subject'::regclass::oid::regclass || ' ' || (SELECT relnamespace::regnamespace FROM pg_class WHERE relname = 'orders')`).Scan(&where); err != nil || where != "subject public" {
		t.Errorf("the tables are %s, %v, want both in public", where, err)
	}
	if list, err := migrations.Foreign(t.Context(), conn); err != nil || len(list) > 0 {
		t.Errorf("the schema also has %v, %v", list, err)
	}
	if _, err := migrations.Down(t.Context(), db, 0); err != nil {
		t.Fatal(err)
	}
	must(t, conn, `INSERT INTO orders VALUES (1)`)
}

func TestScript_KeepsTheNextMigrationOfALoginCalledJetboxOutOfItsSchema(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	script, err := migrations.Script(migrations.ScriptOptions{})
	if err != nil {
		t.Fatal(err)
	}
	conn := connect(t, loginCalledJetbox(t))
	must(t, conn, script)
	must(t, conn, `CREATE TABLE orders (id int)`)
	must(t, conn, `TABLE public.orders`)
}

// The application must still find the tables that it created in the schema jetbox.
func TestUp_LeavesAnOlderDatabaseOfALoginCalledJetboxAsItIs(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	db := loginCalledJetbox(t)
	conn := connect(t, db)
	must(t, conn, `CREATE SCHEMA jetbox`)
	made := []string{"extension pgcrypto", "function jetbox.uuidv7(integer)", "table jetbox.orders", "type jetbox.colour", "view jetbox.latest"}
	must(t, conn, `CREATE TABLE orders (id serial PRIMARY KEY, total int)`)
	must(t, conn, `CREATE VIEW latest AS SELECT max(id) FROM orders`)
	must(t, conn, `CREATE TYPE colour AS ENUM ('red')`)
	must(t, conn, `CREATE EXTENSION pgcrypto`)
	up(t, db)
	must(t, conn, `CREATE FUNCTION uuidv7(int) RETURNS int LANGUAGE sql AS 'SELECT 1'`)
	list, err := migrations.Foreign(t.Context(), conn)
	if err != nil || !slices.Equal(without(list, "function jetbox.uuidv7()"), made) {
		t.Errorf("what is not of jetbox is %v, %v, want %v", list, err, made)
	}
	_, err = migrations.Down(t.Context(), db, 0)
	for _, name := range made {
		if !strings.Contains(fmt.Sprint(err), name) {
			t.Errorf("Down = %v, want an error that names %s", err, name)
		}
	}
	must(t, connect(t, db), `INSERT INTO orders (total) SELECT 1 FROM latest`)
}

func without(list []string, name string) []string {
	return slices.DeleteFunc(slices.Clone(list), func(s string) bool { return s == name })
}

func TestUp_NamesATableOfTheApplicationThatIsInItsWay(t *testing.T) {
	t.Parallel()
	db := testenv.EmptyDatabase(t)
	must(t, connect(t, db), `CREATE SCHEMA jetbox; CREATE TABLE jetbox.subject (id int)`)
	if _, err := migrations.Up(t.Context(), db); err == nil || !strings.Contains(err.Error(), "subject") || !strings.Contains(err.Error(), "SET SCHEMA public") {
		t.Errorf("Up = %v, want an error that names the table and what to do", err)
	}
}
