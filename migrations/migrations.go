// Package migrations holds the schema jetbox, embedded, and brings a database to the version
// this binary needs.
//
// Tables change by numbered files, which goose applies once. What can be replaced, such as functions and
// views, stands in functions/, each once and as it is today: see functions.go.
//
// Callers that migrate at the same time take turns. Migrations only add, so that the
// last version's binaries run on while the next version takes over. A migration that
// breaks them gets the first number of the next thousand, such as 01001: they refuse it.
package migrations

import (
	"context"
	"embed"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5"
	"github.com/pressly/goose/v3"

	"github.com/jetboxhq/jetbox/internal/database"
)

//go:embed *.sql functions/*.sql first/*.sql
var files embed.FS

// ErrVersion reports a database whose schema is not the one this binary needs.
var ErrVersion = errors.New("schema version")

// Migration is one file and whether the database has it. A file with functions has the newest version.
type Migration struct {
	Version int64  `json:"version"`
	File    string `json:"file"`
	Applied bool   `json:"applied"`
}

// Up applies the missing migrations and returns the number of files applied. If none of jetbox's roles exists and the user may not
// create roles, Up installs the schema without them, and only its owner can use it. A later call grants the roles their privileges
// if they exist or can be created by then.
//
// Migrating needs a session of its own. Through a pooler in transaction mode, Up fails unless the schema is up to date.
func Up(ctx context.Context, db *pgx.ConnConfig) (int, error) {
	n, err := change(ctx, func() (int, error) { return up(ctx, db) })
	if errors.Is(err, database.ErrPooler) && reading(ctx, db, func(conn *pgx.Conn) error { return Check(ctx, conn) }) == nil {
		return n, nil
	}
	return n, err
}

func up(ctx context.Context, db *pgx.ConnConfig) (int, error) {
	var have int64
	var ownerOnly bool
	n, err := exclusively(ctx, db, func(conn *pgx.Conn) (n int, err error) {
		if err := becomeOwner(ctx, conn); err != nil {
			return 0, err
		}
		if n, err = carryOver(ctx, conn); n > 0 || err != nil {
			return n, err
		}
		if have, ownerOnly, err = prepare(ctx, conn); have > 0 || err != nil {
			return 0, err
		}
		return install(ctx, conn, ownerOnly)
	})
	if n > 0 || err != nil || have > Latest() {
		return n, err
	}
	if n, err = upTables(ctx, db, ownerOnly); err != nil {
		return n, err
	}
	defined, err := exclusively(ctx, db, func(conn *pgx.Conn) (n int, err error) {
		if err := becomeOwner(ctx, conn); err != nil {
			return 0, err
		}
		return define(ctx, conn, lockFor)
	})
	return n + defined, err
}

// install applies all files to an empty schema, and returns how many it has applied. Nothing uses the tables yet, so it takes no locks in
// advance. If it has to wait for a lock after all, it fails, and the next attempt continues as an upgrade.
//
// Each numbered file has its own transaction, because a few installations that held all their locks at once would fill Postgres's lock
// table. These transactions commit asynchronously: the commit of the functions makes them durable too.
func install(ctx context.Context, conn *pgx.Conn, ownerOnly bool) (n int, err error) {
	for _, m := range numbered(0) {
		script := fmt.Sprintf("SET LOCAL synchronous_commit = off; %s%s\n;INSERT INTO jetbox.migration (version_id, is_applied) VALUES (%d, true)",
			impatientSQL, source(m.File, ownerOnly), m.Version)
		if err := conn.PgConn().Exec(ctx, script).Close(); err != nil { // the statements of one query share a transaction
			return n, fmt.Errorf("%s: %w", m.File, err)
		}
		n++
	}
	defined, err := define(ctx, conn, func(string) string { return impatientSQL })
	return n + defined, err
}

// prepare creates the schema, and checks that it may be migrated. It returns the schema's version, and whether it is installed without roles.
func prepare(ctx context.Context, conn *pgx.Conn) (have int64, ownerOnly bool, err error) {
	if err := createSchema(ctx, conn); err != nil {
		return 0, false, err
	}
	if have, err = readVersion(ctx, conn); err != nil {
		return 0, false, err
	}
	r, err := readRoles(ctx, conn)
	switch {
	case err != nil:
	case !fits(have):
		err = newer(have)
	case have == 0:
		err = r.checkInstall()
	case have < latestRelease:
		err = refuseOldDaemons(ctx, conn)
	}
	return have, r.ownerOnly(have), err
}

// Status lists the files, in the order in which they are applied. It changes nothing.
func Status(ctx context.Context, db *pgx.ConnConfig) (list []Migration, err error) {
	var version int64
	var have state
	err = reading(ctx, db, func(conn *pgx.Conn) error {
		if version, err = readVersion(ctx, conn); err == nil {
			have, err = readState(ctx, conn)
		}
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("migrations: %w", err)
	}
	for _, m := range numbered(0) {
		m.Applied = m.Version <= max(version, have.Version)
		list = append(list, m)
	}
	lacks := lacking(have)
	names, _ := definitions()
	for _, name := range names {
		list = append(list, Migration{Latest(), name, !slices.Contains(lacks, name)})
	}
	return list, nil
}

// numbered returns the numbered files after the given version, in order.
func numbered(after int64) (list []Migration) {
	for _, name := range must(fs.Glob(files, "*.sql")) {
		if version := must(goose.NumericComponent(name)); version > after {
			list = append(list, Migration{Version: version, File: name})
		}
	}
	return list
}

// must panics on an error that depends only on the embedded files, and that would therefore fail every test.
func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// Latest is the version this binary needs.
func Latest() int64 { return latest() }

var latest = sync.OnceValue(func() int64 {
	all := numbered(0)
	return all[len(all)-1].Version
})

const versionSQL = `SELECT coalesce(max(version_id), 0) FROM jetbox.migration WHERE is_applied`

// readVersion returns the version that jetbox.migration records, or 0 if that table does not exist.
func readVersion(ctx context.Context, db database.DB) (version int64, err error) {
	err = db.QueryRow(ctx, versionSQL).Scan(&version)
	if database.IsForbidden(err) {
		return 0, fmt.Errorf("read the schema version: %w: connect as the owner of the schema jetbox, or as a member of its roles. "+
			"After pg_restore --no-owner, the owner is the user who ran the restore", err)
	}
	if code := database.Code(err); err != nil && code != "42P01" && code != "3F000" { // no such table or schema
		return 0, fmt.Errorf("read the schema version: %w", err)
	}
	return version, nil
}

// Check returns an error that wraps ErrVersion unless this binary can work with the
// database's schema.
func Check(ctx context.Context, conn *pgx.Conn) error {
	have, err := readVersion(ctx, conn)
	if database.IsForbidden(err) {
		err = explainForbidden(ctx, conn, err)
	}
	if err != nil {
		return fmt.Errorf("migrations: %w", err)
	}
	functions, err := readState(ctx, conn)
	if err != nil {
		return fmt.Errorf("migrations: check the functions: %w", err)
	}
	have = max(have, functions.Version) // jetbox.migration may have been emptied
	switch {
	case have < Latest():
		return fmt.Errorf("%w: the database is at version %d, but this binary needs version %d: run jetbox migrate up", ErrVersion, have, Latest())
	case !fits(have):
		return newer(have)
	case have == Latest() && len(lacking(functions)) > 0:
		return fmt.Errorf("%w: the database's functions do not match this binary: run jetbox migrate up", ErrVersion)
	}
	return nil
}

// fits reports that no migration up to version have breaks this binary: one that does is
// the first of a new thousand.
func fits(have int64) bool { return have/1000 <= Latest()/1000 }

func newer(have int64) error {
	return fmt.Errorf("%w: the database is at version %d, but this binary supports only versions up to %d: %w", ErrVersion, have, Latest(), database.ErrNewerSchema)
}

// schemaSQL creates the schema and the table of applied versions, which has the layout that goose uses. IF NOT EXISTS
// alone fails when two sessions run it concurrently, or when the role lacks the CREATE privilege, even if the object
// already exists. If the table has been emptied, its rows are restored.
const schemaSQL = `
DO $$ BEGIN
	PERFORM pg_advisory_xact_lock(` + migratorLock + `);
	IF to_regnamespace('jetbox') IS NULL THEN
		CREATE SCHEMA jetbox;
	END IF;
	IF to_regclass('jetbox.migration') IS NULL THEN
		CREATE TABLE jetbox.migration (
			id integer PRIMARY KEY GENERATED BY DEFAULT AS IDENTITY,
			version_id bigint NOT NULL,
			is_applied boolean NOT NULL,
			tstamp timestamp NOT NULL DEFAULT now()
		);
		INSERT INTO jetbox.migration (version_id, is_applied) VALUES (0, true);
	ELSIF to_regprocedure('jetbox.schema_state()') IS NOT NULL THEN
		INSERT INTO jetbox.migration (version_id, is_applied)
		SELECT v, true FROM generate_series(0, (jetbox.schema_state() ->> 'version')::int) v
		WHERE NOT EXISTS (SELECT FROM jetbox.migration);
		-- Logical replication does not copy sequences.
		PERFORM setval(s, id) FROM pg_get_serial_sequence('jetbox.migration', 'id') AS s, (SELECT max(id) AS id FROM jetbox.migration) m
		WHERE CASE WHEN has_sequence_privilege(s, 'UPDATE') THEN id > coalesce(pg_sequence_last_value(s), 0) END;
	END IF;
END $$`

func createSchema(ctx context.Context, conn *pgx.Conn) error {
	err := database.Exec(ctx, conn, "create schema", schemaSQL)
	if login := conn.PgConn().ConnectionInfo(); database.IsForbidden(err) && strings.Contains(err.Error(), "for database") {
		return fmt.Errorf("%w: ask an administrator to run GRANT CREATE ON DATABASE %s TO %s", err, pgx.Identifier{login.Database}.Sanitize(), pgx.Identifier{login.User}.Sanitize())
	}
	return err
}
