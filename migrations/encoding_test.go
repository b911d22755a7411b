package migrations_test

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
)

// Postgres rejects a statement with a character that the database's encoding lacks, even in a comment.
func TestMigrations_AreASCII(t *testing.T) {
	t.Parallel()
	for _, pattern := range []string{"*.sql", "functions/*.sql"} {
		files, err := filepath.Glob(pattern)
		if err != nil || len(files) == 0 {
			t.Fatalf("found no files that match %s: %v", pattern, err)
		}
		for _, file := range files {
			text, err := os.ReadFile(file)
			if err != nil || bytes.ContainsFunc(text, func(r rune) bool { return r > unicode.MaxASCII }) {
				t.Errorf("%s is not plain ASCII (%v)", file, err)
			}
		}
	}
}

// withEncoding returns a migrated database with the given encoding.
func withEncoding(t *testing.T, encoding string) *pgxpool.Pool {
	t.Helper()
	db := testenv.Database(t)
	must(t, db, `UPDATE pg_database SET encoding = pg_char_to_encoding($1) WHERE datname = current_database()`, encoding) // it contains only ASCII so far
	must(t, db, `ALTER DATABASE `+db.Config().ConnConfig.Database+` SET client_encoding = 'UTF8'`)
	db.Reset()
	triggers, err := os.ReadFile("functions/wiring.sql")
	if err != nil {
		t.Fatal(err)
	}
	must(t, db, string(triggers))
	return db
}

func TestOutbox_RefusesWhatTheRelayCannotPublishAsUTF8(t *testing.T) {
	t.Parallel()
	for encoding, refused := range map[string]struct{ values, code string }{
		"SQL_ASCII": {`('"' || chr(233) || '"')::json, NULL`, "22021"},
		"LATIN1":    {`'1', repeat('é', 101)`, "23514"},
	} {
		db := withEncoding(t, encoding)
		const insert = `INSERT INTO jetbox.outbox (subject, payload, key) SELECT 'jobs.a', `
		must(t, db, insert+`'"é"', repeat('é', 100)`)
		if _, err := db.Exec(t.Context(), insert+refused.values); database.Code(err) != refused.code {
			t.Errorf("%s: the INSERT returned %v, want SQLSTATE %s", encoding, err, refused.code)
		}
	}
}

func TestDeadLetters_AreShortenedBetweenCharactersInSQLASCII(t *testing.T) {
	t.Parallel()
	db := withEncoding(t, "SQL_ASCII")
	must(t, db, `SELECT jetbox.fail('worker', jetbox.uuidv7()::text, 'jobs.a', $1, '{}', '{}', max_attempts => 1)`, strings.Repeat("€", 3000))
	groups, err := deadletter.Groups(t.Context(), db, deadletter.Filter{}, 0)
	if err != nil || len(groups) != 1 || groups[0].Reason != strings.Repeat("€", 66) {
		t.Errorf("Groups = %v, %v; want one group whose reason has 66 characters", groups, err)
	}
}

func TestPayloadSearch_ToleratesEscapesThatTheEncodingLacks(t *testing.T) {
	t.Parallel()
	const payload = `{"a": "\u20ac\ud83d\ude00", "\u00fc": "caf\u00E9", "c": "\\u20ac", "d": "\u0000"}`
	for encoding, fields := range map[string]map[string]string{
		"LATIN1":    {"ü": "café", "c": `\u20ac`},
		"SQL_ASCII": {"ü": "café", "a": "€😀"},
	} {
		db := withEncoding(t, encoding)
		for path, value := range fields {
			if !testenv.Value[bool](t, db, `SELECT jetbox.has_fields($1::text::json, ARRAY[$2], ARRAY[$3]) AND NOT jetbox.has_fields($1::text::json, ARRAY[$2], '{cafè}')`,
				payload, path, value) {
				t.Errorf("%s: field %s must match %s and nothing else", encoding, path, value)
			}
		}
	}
}
