package migrations_test

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/migrations"
)

// ofAWeek is in what belongs to one partition of the inbox: each database has those of its own weeks.
var ofAWeek = regexp.MustCompile(`inbox_[0-9]{8}`)

// shape is the catalog without what a restored dump says in other words.
func shape(t *testing.T, conn *pgx.Conn) []string {
	t.Helper()
	var list []string
	for _, line := range catalog(t, conn) {
		if !ofAWeek.MatchString(line) && !strings.HasPrefix(line, "schema ") { // rights come in another order
			list = append(list, strings.NewReplacer("(", "", ")", "").Replace(line))
		}
	}
	slices.Sort(list)
	return list
}

// keptSQL counts what nobody may lose.
const keptSQL = `
SELECT concat_ws(' ', (SELECT count(*) FROM jetbox.outbox), (SELECT count(*) FROM jetbox.inbox), (SELECT count(*) FROM jetbox.dead_letter),
	(SELECT count(*) FROM jetbox.scheduled), (SELECT count(*) FROM jetbox.failed_attempt), (SELECT count(*) FROM jetbox.operator_action),
	(SELECT count(*) FROM jetbox.api_token), (SELECT count(*) FROM jetbox.idempotency_key), (SELECT sum(n) FROM jetbox.relay_batch),
	(SELECT paused_until FROM jetbox.relay_lease), (SELECT count(*) FROM letter))`

func kept(t *testing.T, conn *pgx.Conn) (text string) {
	t.Helper()
	if err := conn.QueryRow(t.Context(), keptSQL).Scan(&text); err != nil {
		t.Fatal(err)
	}
	return text
}

func TestUp_KeepsWhatEachReleaseHasStored(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	fresh := shape(t, connect(t, testenv.Database(t).Config().ConnConfig))
	for _, release := range testenv.Releases(t, "..") {
		t.Run(release, func(t *testing.T) {
			t.Parallel()
			db := testenv.Stored(t, "..", release)
			conn := connect(t, db)
			change(t, conn, `SET search_path = public`)
			before := kept(t, conn)
			if _, err := migrations.Up(t.Context(), db); err != nil {
				t.Fatal(err)
			}
			if after := kept(t, conn); after != before {
				t.Errorf("the database has %s, want %s", after, before)
			}
			var cancelled int
			if err := conn.QueryRow(t.Context(), `SELECT count(*) FROM jetbox.inbox WHERE cancelled`).Scan(&cancelled); err != nil || cancelled != 1 {
				t.Errorf("%d messages are cancelled, %v, want the letter that was discarded", cancelled, err)
			}
			if err := migrations.Check(t.Context(), conn); err != nil {
				t.Errorf("Check = %v, want nil", err)
			}
			now := shape(t, conn)
			for _, line := range now {
				if !slices.Contains(fresh, line) {
					t.Errorf("a fresh schema has not: %.300s", line)
				}
			}
			for _, line := range fresh {
				if !slices.Contains(now, line) {
					t.Errorf("the schema lacks: %.300s", line)
				}
			}
			change(t, conn, `INSERT INTO shop_order (n) VALUES (60)`)
			if n := kept(t, conn); n == before {
				t.Error("the application's trigger has enqueued nothing")
			}
		})
	}
}

// What an application has made may depend on what has another shape today.
func TestUp_ChangesNothingIfItCannotCarryAllOver(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	for name, tt := range map[string]struct {
		change string
		says   []string
	}{
		"a view of the ledger":       {`CREATE VIEW public.ledger AS SELECT streams FROM jetbox.relay_batch`, []string{"view ledger depends on table jetbox.relay_batch", "nothing was changed"}},
		"a schema between releases":  {`CREATE FUNCTION jetbox.later() RETURNS int LANGUAGE sql AS 'SELECT 1'`, []string{"not created by any release", "docs/upgrade.md"}},
		"a worker that is connected": {`SET application_name = 'jetbox worker'; SELECT pg_sleep(2.1)`, []string{"Stop them and migrate again", "jetbox worker"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db := testenv.Stored(t, "..", testenv.Releases(t, "..")[0])
			conn := connect(t, db)
			change(t, conn, tt.change)
			before := catalog(t, conn)
			_, err := migrations.Up(t.Context(), db)
			mention(t, err, tt.says...)
			if !slices.Equal(catalog(t, conn), before) {
				t.Error("the schema has changed")
			}
		})
	}
}

// The steps are those of docs/upgrade.md.
func TestDocs_KeepWhatASchemaOfNoReleaseHolds(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	copyAll, err := os.ReadFile("../deploy/copy-old-schema.sql")
	if err != nil {
		t.Fatal(err)
	}
	db := testenv.Stored(t, "..", testenv.Releases(t, "..")[0])
	conn := connect(t, db)
	change(t, conn, `ALTER SCHEMA jetbox RENAME TO jetbox_old`)
	up(t, db)
	change(t, conn, string(copyAll))
	const heldSQL = `SELECT concat_ws(' ', (SELECT count(*) FROM %[1]s.outbox), (SELECT count(*) FROM %[1]s.inbox), (SELECT count(*) FROM %[1]s.dead_letter),
		(SELECT count(*) FROM %[1]s.scheduled), (SELECT count(*) FROM %[1]s.api_token))`
	var was, is string
	for schema, text := range map[string]*string{"jetbox_old": &was, "jetbox": &is} {
		if err := conn.QueryRow(t.Context(), fmt.Sprintf(heldSQL, schema)).Scan(text); err != nil {
			t.Fatal(err)
		}
	}
	if is != was {
		t.Errorf("the new schema has %s rows, want %s", is, was)
	}
}
