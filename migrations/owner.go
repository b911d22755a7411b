package migrations

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
)

// ownerSQL returns the role that owns all of jetbox's tables, and whether the current user can become that role. It returns no row if
// the current user is the owner, or if there is no single owner.
const ownerSQL = `
SELECT pg_get_userbyid(min(c.relowner)), pg_has_role(min(c.relowner), CASE WHEN current_setting('server_version_num')::int >= 160000 THEN 'SET' ELSE 'MEMBER' END)
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE n.nspname = 'jetbox' AND c.relkind IN ('r', 'p')
HAVING count(DISTINCT c.relowner) = 1 AND pg_get_userbyid(min(c.relowner)) <> current_user`

// becomeOwner makes conn act as the owner of an existing schema. If another user, such as an administrator, created the new tables,
// neither the owner nor its functions could use them. The session of conn must not be shared through a pooler.
func becomeOwner(ctx context.Context, conn *pgx.Conn) error {
	var owner string
	var may bool
	switch err := conn.QueryRow(ctx, ownerSQL).Scan(&owner, &may); {
	case errors.Is(err, pgx.ErrNoRows):
		return nil
	case err != nil:
		return err
	case may:
		return database.Exec(ctx, conn, "switch to the owner of the schema", "SET ROLE "+pgx.Identifier{owner}.Sanitize())
	}
	have, err := readVersion(ctx, conn)
	if have > 0 && have < Latest() {
		return fmt.Errorf("the schema needs an upgrade from version %d, but it belongs to the role %s: run jetbox migrate up as that role", have, owner)
	}
	return err
}
