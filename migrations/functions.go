package migrations

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
)

// state is what a database says of its own schema. It stands in a function, because a test suite
// that empties all tables, or a dump without data, takes the rows of jetbox.migration away.
type state struct {
	Version int64 `json:"version"`
	// The files under functions/ that the database has, by name, each with its checksum.
	Files map[string]string `json:"files"`
}

const (
	hasStateSQL = `SELECT to_regprocedure('jetbox.schema_state()') IS NOT NULL`
	stateSQL    = `SELECT jetbox.schema_state()`
)

// readState returns the zero state for a database that does not tell.
func readState(ctx context.Context, db database.DB) (s state, err error) {
	var tells bool
	if err := db.QueryRow(ctx, hasStateSQL).Scan(&tells); err != nil || !tells {
		return state{}, err
	}
	err = db.QueryRow(ctx, stateSQL).Scan(&s)
	return s, err
}

// definitions returns the files under functions/ in the order in which they are applied, and their checksums. Callers must not
// modify the results.
var definitions = sync.OnceValues(func() (names []string, sums map[string]string) {
	names = must(fs.Glob(files, "functions/*.sql"))
	names = append(slices.DeleteFunc(names, func(name string) bool { return name == privilegesFile }), privilegesFile)
	sums = make(map[string]string, len(names))
	for _, name := range names {
		sums[name] = fmt.Sprintf("%x", sha256.Sum256([]byte(text(name))))[:16]
	}
	return names, sums
})

func text(name string) string { return string(must(files.ReadFile(name))) }

// allSQL returns the SQL of all files, in the order in which they are applied.
func allSQL() string {
	functions, _ := definitions()
	return texts(append(must(fs.Glob(files, "*.sql")), functions...))
}

// texts concatenates files.
func texts(names []string) string {
	var all strings.Builder
	for _, name := range names {
		all.Write(must(files.ReadFile(name)))
	}
	return all.String()
}

// lacking returns the files that a database in state s has not, or has otherwise, in their order. A newer
// binary has brought its own.
func lacking(s state) (list []string) {
	names, sums := definitions()
	for _, name := range names {
		if s.Version <= Latest() && s.Files[name] != sums[name] {
			list = append(list, name)
		}
	}
	return list
}

// saveStateSQL takes the state as JSON.
const saveStateSQL = `
CREATE OR REPLACE FUNCTION jetbox.schema_state() RETURNS json LANGUAGE sql IMMUTABLE PARALLEL SAFE AS $state$ SELECT '%s'::json $state$`

// define replaces the functions, views, triggers and defaults whose file has changed, all at once. It returns
// the number of files. lock returns the statement that runs before the given SQL, such as one that takes its locks in advance.
func define(ctx context.Context, conn *pgx.Conn, lock func(sql string) string) (n int, err error) {
	err = pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		if n, err = redefine(ctx, tx, lock); err != nil {
			return err
		}
		if err := grantRoles(ctx, tx); err != nil {
			return err
		}
		return run(ctx, tx, database.RenewInboxSQL)
	})
	if err != nil {
		return 0, err
	}
	return n, setPath(ctx, conn)
}

func redefine(ctx context.Context, tx pgx.Tx, lock func(sql string) string) (int, error) {
	have, err := readState(ctx, tx)
	if err != nil {
		return 0, fmt.Errorf("read the schema's state: %w", err)
	}
	list := lacking(have)
	if have.Version == Latest() && len(list) == 0 {
		return 0, nil
	}
	r, err := readRoles(ctx, tx)
	if err != nil {
		return 0, err
	}
	if !slices.Contains(list, privilegesFile) { // a function that is created again has lost its privileges
		list = append(list, privilegesFile)
	}
	if err := run(ctx, tx, lock(texts(list)), saveState()); err != nil {
		return 0, err
	}
	for _, name := range list {
		if err := run(ctx, tx, source(name, r.ownerOnly(Latest()))); err != nil {
			return 0, fmt.Errorf("%s: %w", name, err)
		}
	}
	return len(list), nil
}

// saveState returns the SQL that records the version and the checksums of this binary.
func saveState() string {
	_, sums := definitions()
	return fmt.Sprintf(saveStateSQL, must(json.Marshal(state{Latest(), sums})))
}

// run runs scripts, each of which may have several statements.
func run(ctx context.Context, tx pgx.Tx, scripts ...string) error {
	return tx.Conn().PgConn().Exec(ctx, strings.Join(scripts, "\n;")).Close()
}
