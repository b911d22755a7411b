package migrations

import (
	"context"
	"fmt"
	"regexp"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
)

// On some managed services no user may create roles. jetbox is then installed "owner-only": the same files are applied, but without
// the statements that create the roles or change their privileges.

// roleNames are the roles that rolesFile creates.
var roleNames = []string{"jetbox_api", "jetbox_consumer", "jetbox_operator", "jetbox_producer", "jetbox_relay", "jetbox_worker"}

const rolesFile = "00018_roles.sql"

// roles describes the roles of jetbox in a cluster, as one user sees them.
type roles struct {
	user      string
	mayCreate bool
	missing   []string
	granted   bool // at least one of them may use the schema
	mayGrant  bool // the schema does not exist, or the user may grant access to it
}

const rolesSQL = `
SELECT current_user, rolsuper OR rolcreaterole, ARRAY(SELECT name FROM unnest($1::text[]) AS name WHERE to_regrole(name) IS NULL ORDER BY name),
	EXISTS (SELECT FROM pg_namespace, aclexplode(nspacl), unnest($1::text[]) AS name WHERE nspname = 'jetbox' AND grantee = to_regrole(name)),
	coalesce(has_schema_privilege(to_regnamespace('jetbox'), 'USAGE WITH GRANT OPTION'), true)
FROM pg_roles WHERE rolname = current_user`

func readRoles(ctx context.Context, db database.DB) (r roles, err error) {
	if err := db.QueryRow(ctx, rolesSQL, roleNames).Scan(&r.user, &r.mayCreate, &r.missing, &r.granted, &r.mayGrant); err != nil {
		return roles{}, fmt.Errorf("check which roles exist: %w", err)
	}
	return r, nil
}

// ownerOnly reports whether a schema of the given version has to be migrated without the roles of jetbox. An existing
// installation is migrated as it was installed. A new one has no roles if none exists and the user may not create them.
func (r roles) ownerOnly(version int64) bool {
	if version > 0 {
		return !r.granted
	}
	return len(r.missing) == len(roleNames) && !r.mayCreate
}

// checkInstall returns an error if only some of the roles exist and the user may not create the rest. The error names every
// missing role, whereas the migration would stop at the first.
func (r roles) checkInstall() error {
	if r.mayCreate || len(r.missing) == 0 || r.ownerOnly(0) {
		return nil
	}
	return fmt.Errorf("%s is not allowed to create the roles that jetbox needs: ask an administrator to run %s; then migrate again", r.user, r.createSQL())
}

func (r roles) createSQL() string {
	return "CREATE ROLE " + strings.Join(r.missing, " NOLOGIN; CREATE ROLE ") + " NOLOGIN"
}

// ownerOnlyNotice returns a notice to show before an installation that only its owner can use. It returns "" in every other case.
func ownerOnlyNotice(ctx context.Context, db database.DB) (string, error) {
	r, err := readRoles(ctx, db)
	if err != nil || !r.ownerOnly(0) && (r.mayGrant || r.granted) {
		return "", err
	}
	if !r.ownerOnly(0) {
		return fmt.Sprintf("%s does not own the schema jetbox, so jetbox's roles cannot be granted access to it. Ask an administrator to run "+
			"ALTER SCHEMA jetbox OWNER TO %s, and then migrate again", r.user, pgx.Identifier{r.user}.Sanitize()), nil
	}
	if version, err := readVersion(ctx, db); err != nil || version > 0 {
		return "", err
	}
	return fmt.Sprintf("%s is not allowed to create roles, so jetbox is installed with %[1]s as its only role. Applications and daemons must all log in as %[1]s. "+
		"For separate roles, see docs/postgres.md, \"Without roles\"", r.user), nil
}

// roleGrant matches a GRANT or REVOKE that starts a line and names a role of jetbox. It does not match a REVOKE from PUBLIC.
var roleGrant = regexp.MustCompile(`(?m)^(?:GRANT|REVOKE) [^;]*\b(?:` + strings.Join(roleNames, "|") + `)\b[^;]*;`)

// anyGrant matches every GRANT or REVOKE that starts a line.
var anyGrant = regexp.MustCompile(`(?m)^(?:GRANT|REVOKE) [^;]*;`)

// adapt returns sql unchanged, or without its grants to the roles of jetbox if ownerOnly is true.
func adapt(sql string, ownerOnly bool) string {
	if !ownerOnly {
		return sql
	}
	return roleGrant.ReplaceAllString(sql, "")
}

// source returns the SQL that an embedded file applies in one kind of installation.
func source(name string, ownerOnly bool) string {
	if ownerOnly && name == rolesFile {
		return ""
	}
	return adapt(text(name), ownerOnly)
}

// grantRoles gives an up-to-date owner-only installation its roles, if they all exist or the user may create them. This also
// repairs a database that was restored without privileges, in which PUBLIC may call every function.
func grantRoles(ctx context.Context, tx pgx.Tx) error {
	r, err := readRoles(ctx, tx)
	if err != nil || r.granted || len(r.missing) > 0 && !r.mayCreate {
		return err
	}
	if err := run(ctx, tx, grantRolesSQL()); err != nil {
		return fmt.Errorf("grant privileges to jetbox's roles: %w", err)
	}
	return nil
}

// grantRolesSQL creates the roles, and repeats the GRANT and REVOKE statements of all files in order. It skips the statements for objects
// that a later file has dropped.
func grantRolesSQL() string {
	return source(rolesFile, false) + `DO $$
DECLARE
	statement text;
BEGIN
	FOREACH statement IN ARRAY string_to_array($grants$` + strings.Join(anyGrant.FindAllString(allSQL()+saveStateSQL, -1), "\n") + `$grants$, ';') LOOP
		BEGIN
			EXECUTE statement;
		EXCEPTION WHEN undefined_table OR undefined_column OR undefined_function THEN
			NULL;
		END;
	END LOOP;
END $$`
}
