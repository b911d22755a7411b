// Package renewal replaces the sessions in which handlers run after a migration has made them outdated.
//
// A session resolves the types of a PL/pgSQL function's variables on the function's first call, and keeps them even if a migration
// changes those types. The function would then round or reject valid values. Likewise, only new sessions get a setting that
// ALTER DATABASE or ALTER ROLE has changed.
package renewal

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/database"
)

// Catalog follows the parts of a database's catalog that concern the sessions of handlers. It is safe for concurrent use.
type Catalog struct {
	outdated atomic.Pointer[outdated] // nil if no session has become outdated
	expired  atomic.Bool              // the next Refresh must query Postgres
	defers   atomic.Bool

	mu        sync.Mutex // held during Refresh
	checked   time.Time
	functions string   // changes whenever a function does; empty until it has been read
	types     int64    // the last checksum that typesSQL returned
	tables    []string // the tables whose column types typesSQL checks
}

// outdated records that all sessions that began before a certain time are outdated.
type outdated struct {
	at    time.Time
	newer sync.Map // the process IDs of the sessions that are known to have begun later
}

const refreshEvery = time.Second

// Objects below OID 16384 belong to Postgres itself.
const (
	// typesSQL returns a checksum of the isolation level, of the settings of the database and the role, of all domains and enums,
	// and of the column types of the tables that are named in $1 or whose rows a function returns.
	typesSQL = `
SELECT coalesce(sum(pg_catalog.hashtext(definition)), 0) FROM (
	SELECT setconfig::text FROM pg_catalog.pg_db_role_setting WHERE (setrole = 0 OR pg_catalog.pg_get_userbyid(setrole) = session_user)
		AND setdatabase IN (0, (SELECT oid FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database()))
	UNION ALL
	SELECT pg_catalog.current_setting('default_transaction_isolation')
	UNION ALL
	SELECT concat(oid, typname) FROM pg_catalog.pg_type WHERE oid >= 16384 AND typtype IN ('d', 'e')
	UNION ALL
	SELECT concat_ws(' ', a.attname, a.atttypid, a.atttypmod) FROM pg_catalog.pg_class c JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid
	WHERE c.relpersistence <> 't' AND (c.relname = ANY ($1::text[]::name[]) OR c.oid = ANY (ARRAY (
		SELECT t.typrelid FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_type t ON t.oid = p.prorettype
		WHERE p.oid >= 16384 AND t.oid >= 16384 AND p.pronamespace <> 'jetbox'::regnamespace)))) types (definition)`
	// The last column ignores jetbox's own deferred triggers, which need no early check.
	catalogSQL = `
SELECT concat(count(*), ' ', sum(xmin::text::bigint)), (` + typesSQL + `),
	EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE tgdeferrable AND tgname NOT IN ('settle_deleted', 'release_at_commit'))
FROM pg_catalog.pg_proc WHERE oid >= 16384`
	// tablesSQL returns the tables from which a function takes the type of a variable, as in table.column%TYPE.
	tablesSQL = `
SELECT ARRAY (SELECT DISTINCT CASE WHEN m[1] LIKE '"%' THEN btrim(m[1], '"') ELSE lower(m[1]) END
	FROM pg_catalog.pg_proc, regexp_matches(prosrc, '("[^"]+"|[\w$]+)\s*\.\s*(?:"[^"]+"|[\w$]+)\s*%\s*type\M', 'gi') AS m
	WHERE oid >= 16384 AND pronamespace <> 'jetbox'::regnamespace AND prosrc ~* '%\s*type')`
)

// Start reads the state that the first job's Refresh compares with. Otherwise a change before that job would go unnoticed.
func (c *Catalog) Start(ctx context.Context, db *pgxpool.Pool) error {
	defer c.expired.Store(true)
	return c.Refresh(ctx, db)
}

// Refresh replaces the connections of db if their sessions may be outdated. It queries Postgres at most once per second, unless
// NoteFailure was called.
func (c *Catalog) Refresh(ctx context.Context, db *pgxpool.Pool) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.expired.Swap(false) && time.Since(c.checked) < refreshEvery {
		return nil
	}
	began, tables := time.Now(), c.tables
	var functions string
	var types int64
	var defers bool
	err := database.Transact(ctx, db, func(tx pgx.Tx) error {
		if err := tx.QueryRow(ctx, catalogSQL, tables).Scan(&functions, &types, &defers); err != nil || functions == c.functions {
			return err
		}
		return tx.QueryRow(ctx, tablesSQL).Scan(&tables)
	})
	switch {
	case database.IsForbidden(err): // a hardened database may hide its catalog, so assume that it has deferred triggers
		functions, defers = "", true
	case err != nil:
		return fmt.Errorf("check whether types or settings have changed: %w", err)
	case c.functions != "" && types != c.types:
		c.outdate()
		db.Reset()
	case c.functions == "" && len(tables) > 0: // a migration may have run while no worker was watching
		c.outdate()
	}
	c.defers.Store(defers)
	c.checked, c.functions, c.types, c.tables = began, functions, types, tables
	return nil
}

func (c *Catalog) outdate() { c.outdated.Store(&outdated{at: time.Now()}) }

// MayDefer reports whether the database has a deferrable trigger or constraint, which may still be pending after a handler.
func (c *Catalog) MayDefer() bool { return c.defers.Load() }

// NoteFailure is called after a call has failed with err. If an outdated type may have caused the failure, the next attempt gets a
// new session.
func (c *Catalog) NoteFailure(err error) {
	switch e, ok := errors.AsType[*pgconn.PgError](err); {
	case !ok:
	case database.HasOutdatedType(e):
		c.outdate()
	case (strings.HasPrefix(e.Code, "22") || e.Code == "42804") && strings.Contains(e.Where, "PL/pgSQL"):
		c.expired.Store(true)
	}
}

const isOlderSQL = `SELECT EXISTS (SELECT FROM pg_catalog.pg_stat_get_activity(pg_catalog.pg_backend_pid()) WHERE backend_start < pg_catalog.clock_timestamp() - $1::interval)`

// IsOutdated reports whether a pooler has assigned an outdated session to tx, because a pooler keeps its sessions when the worker
// reconnects. backend is the process ID of that session.
func (c *Catalog) IsOutdated(ctx context.Context, tx pgx.Tx, backend uint32) (older bool, err error) {
	o := c.outdated.Load()
	if o == nil || backend == tx.Conn().PgConn().PID() {
		return false, nil
	}
	if _, known := o.newer.Load(backend); known {
		return false, nil
	}
	if err = tx.QueryRow(ctx, isOlderSQL, time.Since(o.at)).Scan(&older); err == nil && !older {
		o.newer.Store(backend, nil)
	}
	return older, err
}
