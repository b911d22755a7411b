package migrations

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/jetboxhq/jetbox/internal/database"
)

// The default search_path is "$user", public, so a role named jetbox has the schema jetbox first in its path. Objects
// that its application creates without a schema name would end up among jetbox's own tables.

var made = regexp.MustCompile(`^CREATE (?:OR REPLACE )?(TABLE|VIEW|SEQUENCE|TYPE|DOMAIN|FUNCTION) jetbox\.([a-z0-9_]+)(\([^)]*)?`)

// ours returns how many objects of each name the migration files create, as a JSON object. Overloaded functions share a name.
func ours() string {
	count, seen := map[string]int{"relation migration": 1, "function schema_state": 1}, map[string]bool{}
	for rest := allSQL(); rest != ""; _, rest, _ = strings.Cut(rest, "\n") {
		statement := strings.TrimLeft(rest, " \t")
		if !strings.HasPrefix(statement, "CREATE ") { // much faster than searching with the regular expression
			continue
		}
		m := made.FindStringSubmatch(statement)
		if m == nil {
			continue
		}
		if m[1] == "FUNCTION" && seen[m[0]] { // the function has a second definition for another version of Postgres
			continue
		}
		seen[m[0]] = true
		kind := cmp.Or(map[string]string{"TYPE": "type", "DOMAIN": "type", "FUNCTION": "function"}[m[1]], "relation")
		count[kind+" "+m[2]]++
	}
	return string(must(json.Marshal(count)))
}

// foreignSQL ignores objects that belong to another object: partitions, row types, sequences of columns, and members of
// extensions.
const foreignSQL = `
WITH found AS (
	SELECT 'relation ' || relname AS name, CASE relkind WHEN 'v' THEN 'view ' WHEN 'm' THEN 'materialized view ' WHEN 'S' THEN 'sequence ' WHEN 'c' THEN 'type '
		ELSE 'table ' END || 'jetbox.' || quote_ident(relname) AS shown, 'pg_class'::regclass AS class, oid
	FROM pg_class WHERE relnamespace = 'jetbox'::regnamespace AND relkind IN ('r', 'p', 'v', 'm', 'f', 'S', 'c') AND NOT relispartition
	UNION ALL
	SELECT 'function ' || proname, format('function jetbox.%I(%s)', proname, pg_get_function_identity_arguments(oid)), 'pg_proc'::regclass, oid FROM pg_proc WHERE pronamespace = 'jetbox'::regnamespace
	UNION ALL
	SELECT 'type ' || typname, 'type jetbox.' || quote_ident(typname), 'pg_type'::regclass, oid
	FROM pg_type WHERE typnamespace = 'jetbox'::regnamespace AND typrelid = 0 AND typcategory <> 'A' AND typtype <> 'm'
	UNION ALL
	SELECT 'extension ' || extname, 'extension ' || quote_ident(extname), 'pg_extension'::regclass, oid FROM pg_extension WHERE extnamespace = 'jetbox'::regnamespace
), ours AS (
	SELECT key AS name, value::int AS n FROM json_each_text($1::text::json)
)
SELECT f.shown FROM found f LEFT JOIN ours o ON o.name = f.name OR f.name LIKE 'relation %' AND o.name = replace(f.name, 'relation', 'type')
WHERE (o.name IS NULL OR (SELECT count(*) FROM found s WHERE s.name = f.name) > o.n)
	AND NOT EXISTS (SELECT FROM pg_depend d WHERE d.classid = f.class AND d.objid = f.oid AND (d.deptype = 'e' OR d.deptype IN ('a', 'i') AND d.refclassid = 'pg_class'::regclass AND f.name LIKE 'relation %'))
ORDER BY f.shown`

// Foreign lists the objects in the schema jetbox that jetbox did not create.
func Foreign(ctx context.Context, conn *pgx.Conn) ([]string, error) {
	rows, _ := conn.Query(ctx, foreignSQL, ours()) // CollectRows returns the query's error
	list, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return nil, fmt.Errorf("check the schema for objects that jetbox did not create: %w", err)
	}
	return list, nil
}

func leadOut(list []string) string {
	return fmt.Sprintf("the schema jetbox contains objects that jetbox did not create; move them with: ALTER %s SET SCHEMA public", strings.Join(list, " SET SCHEMA public; ALTER "))
}

// pathSQL sets the search_path of a role named jetbox so that the application's tables are created in public, while
// tables in jetbox are still found. It does not override a search_path that is already configured.
const pathSQL = `
DO $$ BEGIN
	IF to_regrole('jetbox') IS NOT NULL AND to_regnamespace('public') IS NOT NULL AND NOT EXISTS (
		SELECT FROM pg_db_role_setting s, unnest(s.setconfig) c
		WHERE s.setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database())) AND s.setrole IN (0, to_regrole('jetbox')) AND c LIKE 'search_path=%') THEN
		EXECUTE format('ALTER ROLE jetbox IN DATABASE %I SET search_path = public, jetbox', current_database());
		-- A migration tool runs the application's next migration in this session.
		PERFORM set_config('search_path', 'public, jetbox', false) FROM pg_settings WHERE name = 'search_path' AND setting = boot_val AND current_user = 'jetbox';
	END IF;
EXCEPTION WHEN insufficient_privilege THEN
	NULL; -- jetbox doctor reports objects in the wrong schema
END $$`

// setPath runs pathSQL unless the application already has tables in the schema jetbox. If the path were changed then,
// the application's migration tool would look for these tables in public, and create empty copies there.
func setPath(ctx context.Context, conn *pgx.Conn) error {
	var hasRole bool
	if err := conn.QueryRow(ctx, `SELECT to_regrole('jetbox') IS NOT NULL`).Scan(&hasRole); err != nil {
		return fmt.Errorf("look up the role jetbox: %w", err)
	}
	if !hasRole { // pathSQL would do nothing, and Foreign is slow
		return nil
	}
	list, err := Foreign(ctx, conn)
	if err != nil || len(list) > 0 {
		return err
	}
	return database.Exec(ctx, conn, "keep the application's tables out of the schema jetbox", pathSQL)
}

// isTaken adds advice to an error about an object that already exists.
func isTaken(err error) error {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && (e.Code == "42P07" || e.Code == "42710" || e.Code == "42723") {
		return fmt.Errorf("%w: the application has an object with this name in the schema jetbox: move it, for example with ALTER "+
			"TABLE jetbox.NAME SET SCHEMA public, and migrate again", err)
	}
	return err
}
