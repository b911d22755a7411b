package isolation

import (
	"regexp"
	"slices"
	"strings"
)

// A session resolves the types of a PL/pgSQL function's variables on the function's first call, and keeps them even if a migration
// changes those types. The function would then round or reject valid values, so the worker replaces its connections after such a change.
// It also does so after ALTER DATABASE or ALTER ROLE has changed a setting such as search_path, because only new sessions get the new value.

// typesSQL returns a checksum of these settings, of all domains and enums, and of the column types of the tables that are named in $1
// or whose rows a function returns.
const typesSQL = `
SELECT coalesce(sum(pg_catalog.hashtext(definition)), 0) FROM (
	SELECT setconfig::text FROM pg_catalog.pg_db_role_setting WHERE (setrole = 0 OR pg_catalog.pg_get_userbyid(setrole) = session_user)
		AND setdatabase IN (0, (SELECT oid FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database()))
	UNION ALL
	SELECT concat(oid, typname) FROM pg_catalog.pg_type WHERE oid >= 16384 AND typtype IN ('d', 'e')
	UNION ALL
	SELECT concat_ws(' ', a.attname, a.atttypid, a.atttypmod) FROM pg_catalog.pg_class c JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid
	WHERE c.relpersistence <> 't' AND (c.relname = ANY ($1::text[]::name[]) OR c.oid = ANY (ARRAY (
		SELECT t.typrelid FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_type t ON t.oid = p.prorettype
		WHERE p.oid >= 16384 AND t.oid >= 16384 AND p.pronamespace <> 'jetbox'::regnamespace)))) types (definition)`

// typeReference matches a reference of the form table.column%TYPE, and captures the table.
var typeReference = regexp.MustCompile(`(?i)("[^"]+"|[\pL\pN_$]+)\s*\.\s*(?:"[^"]+"|[\pL\pN_$]+)\s*%\s*type\b`)

// typeSources returns the names of the tables from which the definitions take the type of a variable.
func typeSources(definitions []definition) (tables []string) {
	for _, def := range definitions {
		for _, match := range typeReference.FindAllStringSubmatch(def.Source, -1) {
			if name := match[1]; name[0] == '"' {
				tables = append(tables, strings.Trim(name, `"`))
			} else {
				tables = append(tables, strings.ToLower(name))
			}
		}
	}
	slices.Sort(tables)
	return slices.Compact(tables)
}
