package migrations

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// ownerSQL returns the role that owns all of jetbox's tables, and whether the current user can become that role. It returns no row if
// the current user is the owner, or if there is no single owner.
const ownerSQL = `
SELECT pg_get_userbyid(min(c.relowner)), pg_has_role(min(c.relowner), CASE WHEN current_setting('server_version_num')::int >= 160000 THEN 'SET' ELSE 'MEMBER' END)
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE n.nspname = 'jetbox' AND c.relkind IN ('r', 'p')
HAVING count(DISTINCT c.relowner) = 1 AND pg_get_userbyid(min(c.relowner)) <> current_user`

// asOwner returns a configuration whose sessions act as the owner of an existing schema. If another user, such as an administrator, created
// the new tables, neither the owner nor its functions could use them. The sessions must be opened with database.LastingSessions, which
// rejects a session that is shared through a pooler before the role is set.
func asOwner(ctx context.Context, db *pgx.ConnConfig) (*pgx.ConnConfig, error) {
	var owner string
	var may bool
	err := reading(ctx, db, func(conn *pgx.Conn) error {
		if err := conn.QueryRow(ctx, ownerSQL).Scan(&owner, &may); err != nil || may {
			return err
		}
		have, err := readVersion(ctx, conn)
		if err == nil && have > 0 && have < Latest() {
			return fmt.Errorf("the schema needs an upgrade from version %d, but it belongs to the role %s: run jetbox migrate up as that role", have, owner)
		}
		return err
	})
	if errors.Is(err, pgx.ErrNoRows) || err == nil && !may {
		return db, nil
	}
	if err != nil {
		return nil, err
	}
	db = db.Copy()
	before := db.AfterConnect
	db.AfterConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		if before != nil {
			if err := before(ctx, conn); err != nil {
				return err
			}
		}
		return conn.Exec(ctx, "SET ROLE "+pgx.Identifier{owner}.Sanitize()).Close()
	}
	return db, nil
}
