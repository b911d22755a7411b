package tempdb

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestMain(m *testing.M) { testenv.Main(m) }

func TestCreate_LeavesNothingAfterDrop(t *testing.T) {
	t.Parallel()
	p := testenv.OwnPostgres(t, t.TempDir()) // the test needs its own server, because roles are shared by all databases
	server, err := pgxpool.ParseConfig(p.URL())
	if err != nil {
		t.Fatal(err)
	}
	const leftSQL = `SELECT (SELECT count(*) FROM pg_database WHERE datname = 'demo') + (SELECT count(*) FROM pg_roles WHERE rolname LIKE 'jetbox%')`
	conn, err := pgx.ConnectConfig(t.Context(), server.ConnConfig)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(t.Context()) }()
	if _, err := conn.Exec(t.Context(), `CREATE ROLE jetbox_relay`); err != nil {
		t.Fatal(err)
	}
	d, err := Create(t.Context(), server, "", "demo")
	if err != nil {
		t.Fatal(err)
	}
	other, err := pgx.Connect(t.Context(), d.DSN("application_name", "another process"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = other.Close(t.Context()) }()
	if _, err := other.Exec(t.Context(), `INSERT INTO jetbox.outbox (subject, payload) VALUES ('jobs.a', '1')`); err != nil {
		t.Error(err)
	}
	if err := d.Drop(t.Context()); err != nil {
		t.Error(err)
	}
	var left int
	if err := conn.QueryRow(t.Context(), leftSQL).Scan(&left); err != nil || left != 1 {
		t.Errorf("%d databases and roles are left, %v, want only the role that was there before", left, err)
	}
}

func TestCreate_KeepsItsSessionUntilDrop(t *testing.T) {
	t.Parallel()
	server := testenv.Database(t).Config() // test databases have an idle_session_timeout
	d, err := Create(t.Context(), server, "", server.ConnConfig.Database+"_temp")
	if err != nil {
		t.Fatal(err)
	}
	var limit string
	if err := d.admin.QueryRow(t.Context(), `SHOW idle_session_timeout`).Scan(&limit); err != nil || limit != "0" {
		t.Errorf("idle_session_timeout = %s, %v, want none", limit, err)
	}
	if err := d.Drop(t.Context()); err != nil {
		t.Error(err)
	}
}

func TestDSN_ChangesOnlyWhatItIsTold(t *testing.T) {
	t.Parallel()
	for _, dsn := range []string{
		"postgres://u:p%27%5C@h:5/app?application_name=x", "postgres://h/?dbname=app&user=u&password=p%27%5C&application_name=x",
		`host=h dbname=app user=u password='p\'\\' application_name=x`,
	} {
		got, err := pgx.ParseConfig(with(dsn, []string{"dbname", "b", "host", "127.0.0.1", "port", "7"}))
		if err != nil {
			t.Errorf("%s: %v", dsn, err)
			continue
		}
		if got.Database != "b" || got.Host != "127.0.0.1" || got.Port != 7 || got.User != "u" || got.Password != `p'\` ||
			got.RuntimeParams["application_name"] != "x" {
			t.Errorf("%s became %s", dsn, strings.ReplaceAll(got.ConnString(), "\n", " "))
		}
	}
}
