package migrations_test

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/migrations"
)

func TestUp_NamesAllRolesThatAnAdministratorHasToMake(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	server := testenv.OwnPostgres(t, t.TempDir())
	admin, err := pgx.Connect(t.Context(), server.URL())
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close(t.Context())
	if _, err := admin.Exec(t.Context(), `CREATE ROLE owner LOGIN PASSWORD 'x'; CREATE ROLE jetbox_api NOLOGIN`); err != nil {
		t.Fatal(err)
	}
	if _, err := admin.Exec(t.Context(), `ALTER DATABASE jetbox OWNER TO owner`); err != nil {
		t.Fatal(err)
	}
	cfg := admin.Config().Copy()
	cfg.User, cfg.Password = "owner", "x"
	const roles = "CREATE ROLE jetbox_consumer NOLOGIN; CREATE ROLE jetbox_operator NOLOGIN; CREATE ROLE jetbox_producer NOLOGIN; " +
		"CREATE ROLE jetbox_relay NOLOGIN; CREATE ROLE jetbox_worker NOLOGIN"
	if _, err := migrations.Up(t.Context(), cfg); err == nil || !strings.Contains(err.Error(), "run "+roles+"; then") {
		t.Fatalf("Up = %v, want it to say %s", err, roles)
	}
	if _, err := admin.Exec(t.Context(), roles); err != nil {
		t.Fatal(err)
	}
	if n, err := migrations.Up(t.Context(), cfg); err != nil || n == 0 {
		t.Errorf("Up = %d, %v, want the schema", n, err)
	}
}

func TestNotice_SaysIfTheSchemaBelongsToAnotherRole(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	admin, err := pgx.Connect(t.Context(), testenv.OwnPostgres(t, t.TempDir()).URL())
	if err != nil {
		t.Fatal(err)
	}
	defer admin.Close(t.Context())
	must(t, admin, `CREATE ROLE migrator LOGIN CREATEROLE PASSWORD 'x'; CREATE SCHEMA jetbox; GRANT ALL ON SCHEMA jetbox TO migrator`)
	cfg := admin.Config().Copy()
	cfg.User, cfg.Password = "migrator", "x"
	const fix = `ALTER SCHEMA jetbox OWNER TO "migrator"`
	if text, err := migrations.Notice(t.Context(), cfg); err != nil || !strings.Contains(text, fix) {
		t.Errorf("Notice = %q, %v, want it to say %s", text, err, fix)
	}
	must(t, admin, fix)
	if text, err := migrations.Notice(t.Context(), cfg); err != nil || text != "" {
		t.Errorf("after the fix, Notice = %q, %v, want no notice", text, err)
	}
}

func TestUp_LetsHandlersCallTheirHelpersWhateverTheDefaultPrivileges(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	db := testenv.EmptyDatabase(t)
	conn := connect(t, db)
	change(t, conn, `ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC`)
	if _, err := migrations.Up(t.Context(), db); err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Exec(t.Context(), `SET ROLE jetbox_producer; SELECT jetbox.declined('1'), jetbox.progress(NULL::jetbox.message, 50, 'half')`); err != nil {
		t.Error(err)
	}
}
