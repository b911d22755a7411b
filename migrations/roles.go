package migrations

import (
	"context"
	"fmt"
	"io/fs"
	"regexp"
	"strings"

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
}

const rolesSQL = `
SELECT current_user, rolsuper OR rolcreaterole, ARRAY(SELECT name FROM unnest($1::text[]) AS name WHERE to_regrole(name) IS NULL ORDER BY name)
FROM pg_roles WHERE rolname = current_user`

func readRoles(ctx context.Context, db database.DB) (r roles, err error) {
	if err := db.QueryRow(ctx, rolesSQL, roleNames).Scan(&r.user, &r.mayCreate, &r.missing); err != nil {
		return roles{}, fmt.Errorf("check which roles exist: %w", err)
	}
	return r, nil
}

// ownerOnly reports whether a schema of the given version has to be migrated without the roles of jetbox. This is the
// case if none of the roles exists and the migration will not create them. They are created only during a new
// installation, by a user who may create roles.
func (r roles) ownerOnly(version int64) bool {
	return len(r.missing) == len(roleNames) && (version > 0 || !r.mayCreate)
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

// ownerOnlyNotice returns a notice to show before an owner-only installation. It returns "" in every other case.
func ownerOnlyNotice(ctx context.Context, db database.DB) (string, error) {
	r, err := readRoles(ctx, db)
	if err != nil || !r.ownerOnly(0) {
		return "", err
	}
	if version, err := readVersion(ctx, db); err != nil || version > 0 {
		return "", err
	}
	return fmt.Sprintf("%s is not allowed to create roles, so jetbox is installed with %[1]s as its only role. Applications and daemons must all log in as %[1]s. "+
		"For separate roles, see docs/postgres.md, \"Without roles\"", r.user), nil
}

// roleGrant matches a GRANT or REVOKE that starts a line and names a role of jetbox. It does not match a REVOKE from PUBLIC.
var roleGrant = regexp.MustCompile(`(?m)^(?:GRANT|REVOKE) [^;]*\b(?:` + strings.Join(roleNames, "|") + `)\b[^;]*;`)

// adapt returns sql unchanged, or without its grants to the roles of jetbox if ownerOnly is true.
func adapt(sql string, ownerOnly bool) string {
	if !ownerOnly {
		return sql
	}
	return roleGrant.ReplaceAllString(sql, "")
}

// source returns the SQL of an embedded file for one kind of installation.
func source(name string, ownerOnly bool) string {
	if ownerOnly && name == rolesFile {
		return "-- +goose Up\n"
	}
	return adapt(text(name), ownerOnly)
}

// ownerOnlyFS serves the embedded files to goose for an owner-only installation.
type ownerOnlyFS struct{}

func (ownerOnlyFS) Open(name string) (fs.File, error) {
	file, err := files.Open(name)
	if err != nil || !strings.HasSuffix(name, ".sql") {
		return file, err
	}
	return adaptedFile{file, strings.NewReader(source(name, true))}, nil
}

type adaptedFile struct {
	fs.File
	content *strings.Reader
}

func (f adaptedFile) Read(p []byte) (int, error) { return f.content.Read(p) }
