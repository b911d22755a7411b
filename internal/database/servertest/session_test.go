// These tests of package database have a directory of their own, because the imports of its tests end up in the go.sum of every producer.
package servertest

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestMain(m *testing.M) { testenv.Main(m) }

// strange is what databases, roles and URLs of others say.
var strange = map[string]string{
	"row_security": "on", "statement_timeout": "7s", "lock_timeout": "8s", "idle_session_timeout": "9s",
	"default_transaction_isolation": "serializable", "default_transaction_deferrable": "on", "standard_conforming_strings": "off",
	"datestyle": "German, DMY", "intervalstyle": "sql_standard", "bytea_output": "escape", "timezone": "America/New_York",
	"search_path": "elsewhere",
}

func strangeDatabase(t *testing.T) *pgx.ConnConfig {
	t.Helper()
	db := testenv.EmptyDatabase(t)
	conn := connect(t, db)
	for name, value := range strange {
		if _, err := conn.Exec(t.Context(), fmt.Sprintf("ALTER DATABASE %s SET %s = %s", db.Database, name, quote(name, value))); err != nil {
			t.Fatal(err)
		}
	}
	return db
}

func quote(name, value string) string {
	if name == "datestyle" {
		return value
	}
	return "'" + value + "'"
}

func connect(t *testing.T, db *pgx.ConnConfig) *pgx.Conn {
	t.Helper()
	conn, err := pgx.ConnectConfig(t.Context(), db)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	return conn
}

func setting(t *testing.T, db database.DB, name string) (value string) {
	t.Helper()
	if err := db.QueryRow(t.Context(), `SELECT current_setting($1)`, name).Scan(&value); err != nil {
		t.Fatal(err)
	}
	return value
}

func TestOwnSessions_SayWhatOurStatementsNeedWhateverTheDatabaseSays(t *testing.T) {
	t.Parallel()
	db := strangeDatabase(t)
	database.OwnSessions(db)
	conn := connect(t, db)
	for name, want := range map[string]string{
		"row_security": "off", "statement_timeout": "0", "lock_timeout": "0", "idle_session_timeout": "0",
		"transaction_isolation": "read committed", "standard_conforming_strings": "on", "DateStyle": "ISO, MDY",
		"TimeZone": "America/New_York", "search_path": "elsewhere", // triggers that an application has on our tables may need these
	} {
		if got := setting(t, conn, name); got != want {
			t.Errorf("%s is %s, want %s", name, got, want)
		}
	}
}

func TestLastingSessions_HaveSettingsOfTheirOwn(t *testing.T) {
	t.Parallel()
	db := strangeDatabase(t)
	database.OwnSessions(db) // as jetbox relay reads its URL
	database.LastingSessions(db, map[string]string{"idle_session_timeout": "5min", "of_a_later_postgres": "on"})
	conn := connect(t, db)
	if got := setting(t, conn, "idle_session_timeout") + " " + setting(t, conn, "row_security"); got != "5min off" {
		t.Errorf("settings are %s, want 5min off", got)
	}
}

func TestTransact_NeedsNothingOfItsSession(t *testing.T) {
	t.Parallel()
	conn := connect(t, strangeDatabase(t))
	err := database.Transact(t.Context(), conn, func(tx pgx.Tx) error {
		got := strings.Join([]string{setting(t, tx, "transaction_isolation"), setting(t, tx, "row_security"), setting(t, tx, "statement_timeout")}, ", ")
		if got != "read committed, off, 0" {
			t.Errorf("the transaction has %s", got)
		}
		return database.Transact(t.Context(), tx, func(pgx.Tx) error { return nil })
	})
	if err != nil {
		t.Fatal(err)
	}
	if got := setting(t, conn, "statement_timeout"); got != "7s" {
		t.Errorf("after the transaction statement_timeout is %s, want 7s", got)
	}
}

func TestBeginShared_GivesHandlersTheSettingsOfTheirSession(t *testing.T) {
	t.Parallel()
	conn := connect(t, strangeDatabase(t))
	if _, err := conn.Exec(t.Context(), `SET statement_timeout = '3s'`); err != nil { // as a program does after it connects
		t.Fatal(err)
	}
	err := pgx.BeginTxFunc(t.Context(), conn, pgx.TxOptions{IsoLevel: pgx.ReadCommitted}, func(tx pgx.Tx) error {
		for _, step := range []struct{ sql, want string }{{database.OursSQL, "0 0 off"}, {database.TheirsSQL, "3s 8s on"}} {
			if _, err := tx.Exec(t.Context(), step.sql); err != nil {
				return err
			}
			got := setting(t, tx, "statement_timeout") + " " + setting(t, tx, "lock_timeout") + " " + setting(t, tx, "row_security")
			if got != step.want {
				t.Errorf("settings are %s, want %s", got, step.want)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestTransact_SaysThatTheOutcomeIsUnknownOnlyIfTheCommitGotNoReply(t *testing.T) {
	t.Parallel()
	db := testenv.EmptyDatabase(t)
	for _, inCommit := range []bool{false, true} {
		conn := connect(t, db)
		err := database.Transact(t.Context(), conn, func(tx pgx.Tx) error {
			if err := conn.PgConn().Conn().Close(); err != nil || inCommit {
				return err
			}
			_, err := tx.Exec(t.Context(), `SELECT 1`)
			return err
		})
		if err == nil || errors.Is(err, database.ErrUnknownOutcome) != inCommit {
			t.Errorf("connection lost in COMMIT: %t; got %v", inCommit, err)
		}
	}
}
