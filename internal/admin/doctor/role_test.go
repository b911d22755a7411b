package doctor_test

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/admin/doctor"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/migrations"
)

// member returns a connection as a new user who is a member of role, or of no role if role is empty.
func member(t *testing.T, db *pgx.ConnConfig, role string) *pgx.Conn {
	t.Helper()
	login := db.Copy()
	login.User, login.Password = db.Database+"_login", "x"
	owner := connect(t, db)
	execute(t, owner, `CREATE ROLE `+login.User+` LOGIN PASSWORD 'x'`)
	t.Cleanup(func() { _, _ = owner.Exec(context.Background(), `DROP ROLE `+login.User) })
	if role != "" {
		execute(t, owner, `GRANT `+role+` TO `+login.User)
	}
	return connect(t, login)
}

func find(found []doctor.Finding, check string) doctor.Finding {
	i := slices.IndexFunc(found, func(f doctor.Finding) bool { return f.Check == check })
	if i < 0 {
		return doctor.Finding{}
	}
	return found[i]
}

func TestPostgres_GoesOnAfterWhatARoleMayNotSee(t *testing.T) {
	t.Parallel()
	db := plain(t)
	execute(t, connect(t, db), `ALTER TABLE jetbox.outbox DISABLE TRIGGER check_message`)
	execute(t, connect(t, db), `REVOKE EXECUTE ON FUNCTION jetbox.inbox_weeks() FROM PUBLIC, jetbox_worker`)
	conn := member(t, db, "jetbox_worker")
	found, err := doctor.Postgres(t.Context(), conn, doctor.Config{}, true)
	if err != nil {
		t.Fatal(err)
	}
	unseen, hidden, user := find(found, "unseen"), find(found, "hidden_transactions"), conn.Config().User
	if unseen.Level != doctor.Warning || unseen.Found != "the inbox's partitions cannot be checked as role "+user || unseen.Fix != `GRANT jetbox_operator TO "`+user+`"` {
		t.Errorf("unseen = %+v, want the partitions and who would see them", unseen)
	}
	if hidden.Level != doctor.Warning || hidden.Fix != "GRANT pg_read_all_stats TO "+user {
		t.Errorf("hidden transactions = %+v, want the role that sees them", hidden)
	}
	if find(found, "trigger").Level != doctor.Error || len(checks(found)) != 3 {
		t.Errorf("found %v, want the trigger and nothing else", found)
	}
}

// The test applies each suggested fix, after which the doctor must report the next missing privilege.
func TestPostgres_NamesEachRightThatAWorkerLacksToCallItsFunction(t *testing.T) {
	t.Parallel()
	db := plain(t)
	owner, worker := connect(t, db), member(t, db, "jetbox_worker")
	operator := connect(t, db)
	execute(t, operator, `SET ROLE jetbox_operator`)
	login, packer := worker.Config().User, db.Database+"_packer"
	execute(t, owner, `CREATE ROLE `+packer)
	t.Cleanup(func() { _, _ = owner.Exec(context.Background(), `DROP OWNED BY `+packer+`; DROP ROLE `+packer) })
	execute(t, owner, `CREATE SCHEMA shop`)
	execute(t, owner, `CREATE FUNCTION shop.ship(m jetbox.message) RETURNS void LANGUAGE sql AS ''`)
	execute(t, owner, `REVOKE EXECUTE ON FUNCTION shop.ship(jetbox.message) FROM PUBLIC`)
	for _, tt := range []struct {
		role  string
		fixes []string
	}{
		{"", []string{`GRANT USAGE ON SCHEMA shop TO ` + login, `GRANT EXECUTE ON FUNCTION shop.ship(jetbox.message) TO ` + login}},
		{packer, []string{`GRANT ` + packer + ` TO ` + login, `GRANT USAGE ON SCHEMA shop TO ` + packer, `GRANT EXECUTE ON FUNCTION shop.ship(jetbox.message) TO ` + packer}},
	} {
		cfg := doctor.Config{Functions: []string{"", "shop.ship"}, Roles: []string{"", tt.role}}
		look := func(conn *pgx.Conn) doctor.Finding {
			found, err := doctor.Postgres(t.Context(), conn, cfg, true)
			if err != nil {
				t.Fatal(err)
			}
			return find(found, "function")
		}
		for _, fix := range tt.fixes {
			f := look(worker)
			if f.Level != doctor.Error || strings.ReplaceAll(f.Fix, `"`, "") != fix {
				t.Fatalf("found %+v, want the fix %q", f, fix)
			}
			if f := look(operator); f.Found != "" {
				t.Errorf("found %+v for an operator, who runs no worker", f)
			}
			execute(t, owner, f.Fix)
		}
		if f := look(worker); f.Found != "" {
			t.Errorf("found %+v after all fixes, want nothing", f)
		}
	}
}

func TestSchema_NamesWhatHelps(t *testing.T) {
	t.Parallel()
	ahead := plain(t)
	execute(t, connect(t, ahead), `INSERT INTO jetbox.migration (version_id, is_applied) VALUES (1001, true)`)
	for want, conn := range map[string]*pgx.Conn{
		"jetbox migrate up":         connect(t, testenv.EmptyDatabase(t)),
		"upgrade this binary":       connect(t, ahead),
		"GRANT jetbox_operator TO ": member(t, plain(t), ""),
	} {
		err := migrations.Check(t.Context(), conn)
		if err == nil {
			t.Fatalf("Check = nil, want an error for %q", want)
		}
		if f := doctor.Schema(conn, err); f.Level != doctor.Error || !strings.HasPrefix(f.Fix, want) {
			t.Errorf("fix = %+v, want %q", f, want)
		}
	}
}

func TestPostgres_FindsADatabaseThatIsNotUTF8(t *testing.T) {
	t.Parallel()
	db := testenv.EmptyDatabase(t).Copy()
	owner := connect(t, db)
	db.Database += "_latin"
	execute(t, owner, `CREATE DATABASE `+db.Database+` TEMPLATE template0 ENCODING 'LATIN1' LC_COLLATE 'C' LC_CTYPE 'C'`)
	t.Cleanup(func() { _, _ = owner.Exec(context.Background(), `DROP DATABASE `+db.Database+` WITH (FORCE)`) })
	found, err := doctor.Postgres(t.Context(), connect(t, db), doctor.Config{}, false)
	if got := checks(found); err != nil || !slices.Equal(got, []string{"encoding"}) || doctor.ExitCode(found) != 2 {
		t.Errorf("found %v, %v, want the encoding", found, err)
	}
}

func TestPostgres_SaysHowToKeepOutTheUsersOfAnotherDatabase(t *testing.T) {
	t.Parallel()
	db := plain(t)
	stranger := member(t, plain(t), "jetbox_producer").Config().Copy()
	stranger.Database = db.Database
	owner, relay := connect(t, db), member(t, db, "jetbox_relay")
	execute(t, owner, `GRANT CONNECT ON DATABASE `+db.Database+` TO jetbox_producer`)
	f := find(examine(t, db, doctor.Config{}), "shared_roles")
	_, fix, ok := strings.Cut(f.Fix, "run: ")
	if f.Level != doctor.Warning || !ok {
		t.Fatalf("found %+v, want a warning with SQL", f)
	}
	execute(t, owner, fix)
	if f := find(examine(t, db, doctor.Config{}), "shared_roles"); f.Found != "" {
		t.Errorf("found %+v after the fix, want nothing", f)
	}
	if _, err := pgx.ConnectConfig(t.Context(), stranger); !database.IsForbidden(err) {
		t.Errorf("the other database's user connects with %v, want it to be refused", err)
	}
	connect(t, relay.Config())
}

func TestPostgres_ResolvesAFunctionNameAsAWorkerDoes(t *testing.T) {
	t.Parallel()
	conn := connect(t, plain(t))
	execute(t, conn, `CREATE SCHEMA "my-app"; CREATE FUNCTION "my-app"."Ship"(m jetbox.message) RETURNS void LANGUAGE sql AS ''`)
	for name, want := range map[string]string{`"my-app"."Ship"`: "", `"my-app".Ship`: "does not exist", `my-app.Ship`: "is not a valid name"} {
		found, err := doctor.Postgres(t.Context(), conn, doctor.Config{Functions: []string{name}, Roles: []string{""}}, true)
		if got := find(found, "function").Found; err != nil || !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("%s: found %q, %v, want %q", name, got, err, want)
		}
	}
}
