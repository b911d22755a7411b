package isolation

import (
	"context"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/database"
)

// Detector finds the changes that statements make to their session, directly or through the functions and triggers of one
// database. It is safe for concurrent use.
type Detector struct {
	DB  *pgxpool.Pool
	Log *slog.Logger

	catalog atomic.Pointer[catalog]
	renewal atomic.Pointer[renewal] // nil if no session has become outdated
	expired atomic.Bool             // the next Refresh must query Postgres

	mu      sync.Mutex // held during Refresh
	checked time.Time
	version string
	types   int64    // the last checksum that typesSQL returned
	tables  []string // the tables whose column types typesSQL checks
}

// catalog is what is known about one version of the database's functions and triggers.
type catalog struct {
	changes    map[string]Change // keyed by the names that tokens.references reports
	statements sync.Map          // a cache of the results of Detector.Change
	cached     atomic.Int32      // the number of entries in statements
	defers     bool              // the database has at least one deferrable trigger or constraint
}

const (
	refreshEvery = time.Second
	// Some ORMs inline arguments into the SQL text, which makes every statement distinct, so the cache must be bounded.
	maxCachedStatements = 2000
	maxCachedLength     = 8 << 10
)

// Change returns the longest-lasting change that sql may make to its session.
func (d *Detector) Change(sql string) Change {
	c := d.catalog.Load()
	if known, ok := c.statements.Load(sql); ok {
		change, _ := known.(Change)
		return change
	}
	t := tokenize(sql, false)
	change := t.change()
	t.references(func(name string) { change = change.or(c.changes[name]) })
	if len(sql) <= maxCachedLength && c.cached.Load() < maxCachedStatements {
		c.cached.Add(1)
		c.statements.Store(sql, change)
	}
	return change
}

// Objects below OID 16384 belong to Postgres itself.
//
// A function with a BEGIN ATOMIC body has no source text, and pg_get_function_sqlbody would lock every table that the
// body uses. So its source is reconstructed from its dependencies. Postgres records no dependencies on built-in
// functions, so calls of set_config, whose OID is 2078, have to be found in the parse tree. Aggregates, argument defaults, views,
// rules, trigger conditions and row security policies are read in the same way. A trigger on a partition or child table is also
// attributed to the parent tables, and a TRUNCATE trigger is also attributed to the tables that its table references through foreign keys.
// A cascading foreign key counts as an UPDATE of the referencing table.
const (
	versionSQL = `
SELECT concat(count(*), ' ', sum(xmin::text::bigint)), (` + typesSQL + `) FROM (
	SELECT xmin FROM pg_catalog.pg_proc WHERE oid >= 16384
	UNION ALL SELECT xmin FROM pg_catalog.pg_trigger
	UNION ALL SELECT xmin FROM pg_catalog.pg_rewrite WHERE oid >= 16384
	UNION ALL SELECT xmin FROM pg_catalog.pg_policy) objects`
	sourcesSQL = `
WITH RECURSIVE parsed (catalog, oid, name, tree) AS (
	SELECT tableoid, oid, lower(proname) || '(', concat(prosqlbody, proargdefaults) FROM pg_catalog.pg_proc
	WHERE oid >= 16384 AND pronamespace <> 'jetbox'::regnamespace AND (prokind = 'a' OR num_nonnulls(prosqlbody, proargdefaults) > 0)
	UNION ALL
	SELECT o.catalog, o.oid, lower(c.relname), o.tree
	FROM (SELECT tableoid, oid, ev_class, ev_action::text FROM pg_catalog.pg_rewrite WHERE oid >= 16384
		UNION ALL SELECT tableoid, oid, tgrelid, tgqual::text FROM pg_catalog.pg_trigger WHERE tgqual IS NOT NULL
		UNION ALL SELECT tableoid, oid, polrelid, concat(polqual, polwithcheck) FROM pg_catalog.pg_policy) AS o (catalog, oid, relation, tree)
	JOIN pg_catalog.pg_class c ON c.oid = o.relation AND c.relkind <> 'm' AND c.relnamespace <> 'jetbox'::regnamespace
), fires (relation, function, defers, on_truncate) AS (
	SELECT tgrelid, tgfoid, tgdeferrable, tgtype & 32 > 0 FROM pg_catalog.pg_trigger
	WHERE (NOT tgisinternal OR tgdeferrable) AND tgname NOT IN ('settle_deleted', 'release_at_commit') -- jetbox's own deferred triggers need no early check
	UNION SELECT l.parent, f.function, f.defers, f.on_truncate FROM fires f JOIN (
		SELECT inhrelid, inhparent, true FROM pg_catalog.pg_inherits
		UNION ALL SELECT tgconstrrelid, tgrelid, false FROM pg_catalog.pg_trigger WHERE tgisinternal AND tgfoid::regproc::text ~ 'RI_FKey_.*_del'
	) AS l (child, parent, inherits) ON l.child = f.relation AND (l.inherits OR f.on_truncate)
)
SELECT lower(proname) || '(' AS name, prosrc AS source, '' AS tree, false AS defers
FROM pg_catalog.pg_proc WHERE oid >= 16384 AND pronamespace <> 'jetbox'::regnamespace
UNION ALL
SELECT lower(c.relname), p.proname || '()', '', f.defers
FROM fires f JOIN pg_catalog.pg_proc p ON p.oid = f.function JOIN pg_catalog.pg_class c ON c.oid = f.relation
UNION ALL
SELECT lower(parent.relname), 'UPDATE ' || child.relname, '', false
FROM pg_catalog.pg_trigger t JOIN pg_catalog.pg_class parent ON parent.oid = t.tgrelid JOIN pg_catalog.pg_class child ON child.oid = t.tgconstrrelid
WHERE t.tgisinternal AND t.tgfoid::regproc::text ~ 'RI_FKey_(cascade|set)'
UNION ALL
SELECT o.name, (
		SELECT coalesce(string_agg(DISTINCT coalesce(f.proname || '()', 'UPDATE ' || used.relname), '; '), '') FROM pg_catalog.pg_depend d
		LEFT JOIN pg_catalog.pg_proc f ON d.refclassid = f.tableoid AND d.refobjid = f.oid
		LEFT JOIN pg_catalog.pg_class used ON d.refclassid = used.tableoid AND d.refobjid = used.oid
		WHERE d.classid = o.catalog AND d.objid = o.oid),
	CASE WHEN o.tree LIKE '%:funcid 2078 %' THEN o.tree ELSE '' END, false
FROM parsed o`
)

// definition describes a function, trigger, view or policy. For a function, it holds the function's name and source. For the
// other kinds, it holds the name of the table or view, and SQL that uses the same functions and tables as the object does.
type definition struct {
	Name, Source string
	Tree         string // the parse tree, if it calls set_config
	Defers       bool   // the trigger is deferrable
}

// key returns the name that tokens.references reports for def. A quoted name can consist of several tokens.
func (def definition) key() string {
	name, isFunction := strings.CutSuffix(def.Name, "(")
	switch t := tokenize(name, true); {
	case len(t) == 0:
		return def.Name
	case isFunction:
		return t[len(t)-1] + "("
	default:
		return t[0]
	}
}

// treeParts matches an escaped character, a call of set_config, the constant true, or a bracket in a parse tree.
var treeParts = regexp.MustCompile(`\\.|:funcid 2078 |\{CONST :consttype 16 [^{}]*\[ 1[ 0]*\]\}|[(){}]`)

// tokens returns the tokens of the source, followed by an outline of the parse tree in which a call of set_config looks
// as it does in SQL.
func (def definition) tokens() tokens {
	t := append(tokenize(def.Source, true), ";")
	for _, part := range treeParts.FindAllString(def.Tree, -1) {
		switch {
		case part[0] == ':':
			part = "set_config"
		case strings.HasPrefix(part, "{CONST"):
			t, part = append(t, ","), "true"
		}
		t = append(t, part)
	}
	return t
}

// Refresh reads the functions and triggers again if they have changed, and replaces the connections if the type of a variable may
// have changed. It queries Postgres at most once per second, unless Watcher.NoteFailure was called, and must succeed once before
// Change is called.
func (d *Detector) Refresh(ctx context.Context) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.expired.Swap(false) && time.Since(d.checked) < refreshEvery {
		return nil
	}
	began := time.Now()
	var version string
	var types int64
	err := database.Transact(ctx, d.DB, func(tx pgx.Tx) error { return tx.QueryRow(ctx, versionSQL, d.tables).Scan(&version, &types) })
	if database.IsForbidden(err) {
		if d.catalog.Swap(newCatalog(nil)) == nil {
			d.Log.LogAttrs(ctx, slog.LevelWarn, "cannot detect functions and triggers that change a handler's session: "+
				"grant SELECT on pg_proc, pg_trigger, pg_rewrite and pg_policy to the worker's role, or use OwnTransaction for such handlers", slog.Any("error", err))
		}
		d.checked, d.version = began, ""
		return nil
	}
	if err != nil {
		return fmt.Errorf("check whether functions or triggers have changed: %w", err)
	}
	if types != d.types && d.version != "" {
		d.renewSessions()
	}
	if d.types = types; version != d.version {
		var definitions []definition
		err := database.Transact(ctx, d.DB, func(tx pgx.Tx) (err error) {
			definitions, err = database.Collect[definition](ctx, tx, "read functions and triggers", sourcesSQL)
			return err
		})
		if err != nil {
			return err
		}
		if d.tables = typeSources(definitions); d.version == "" && len(d.tables) > 0 {
			d.outdateSessions() // a migration may have run while no worker was watching
		}
		if old := d.catalog.Swap(newCatalog(definitions)); old != nil && d.missedChange(old) {
			d.renewSessions()
		}
	}
	d.checked, d.version = began, version
	return nil
}

// missedChange reports whether a statement that handlers ran under the old catalog is now known to change its session.
// Such a statement may already have changed the session of any connection.
func (d *Detector) missedChange(old *catalog) bool {
	for key, value := range old.statements.Range {
		sql, _ := key.(string)
		if was, _ := value.(Change); was.Scope < Session && d.Change(sql).Scope == Session {
			return true
		}
	}
	return false
}

// newCatalog determines how each function changes the session. It attributes the same change to every function that
// calls that function, directly or indirectly, and to every table whose triggers do so. Names are compared without
// their schemas and argument types.
func newCatalog(definitions []definition) *catalog {
	users, direct := map[string][]string{}, map[string]Change{}
	for _, def := range definitions {
		t := def.tokens()
		key := def.key()
		if !strings.HasSuffix(key, "(") {
			users[key] = append(users[key], anyTable)
		}
		t.references(func(name string) { users[name] = append(users[name], key) })
		if change := t.change(); change.Scope > direct[key].Scope {
			direct[key] = Change{change.Scope, change.Cause + " in " + strings.Replace(def.Name, "(", "()", 1)}
		}
	}
	c := &catalog{changes: map[string]Change{}, defers: slices.ContainsFunc(definitions, func(def definition) bool { return def.Defers })}
	var spread func(string, Change)
	spread = func(name string, change Change) {
		if change.Scope > c.changes[name].Scope {
			c.changes[name] = change
			for _, user := range users[name] {
				spread(user, change)
			}
		}
	}
	for name, change := range direct {
		spread(name, change)
	}
	return c
}
