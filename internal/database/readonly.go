package database

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5/pgconn"
)

var errOutdatedSession = errors.New("the connection pooler reused a session that was opened while the database was read-only")

// outdatedSQL terminates its own session if that session is read-only because of a setting that has since been removed.
const outdatedSQL = `
SELECT pg_catalog.pg_terminate_backend(pg_catalog.pg_backend_pid()) FROM pg_catalog.pg_settings s
WHERE s.name = 'default_transaction_read_only' AND s.setting = 'on' AND s.source IN ('global', 'database', 'user', 'database user') AND NOT EXISTS (
	SELECT FROM pg_catalog.pg_db_role_setting d, pg_catalog.unnest(d.setconfig) c
	WHERE d.setdatabase IN (0, (SELECT oid FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database()))
		AND d.setrole IN (0, (SELECT oid FROM pg_catalog.pg_roles WHERE rolname = session_user))
		AND CASE WHEN pg_catalog.split_part(c, '=', 1) = s.name THEN pg_catalog.split_part(c, '=', 2)::boolean END)`

// endOutdatedSession ends the session of a new read-only connection if the database is writable again. Disconnecting would not be
// enough, because a pooler would keep the session and provide it again.
func endOutdatedSession(ctx context.Context, conn *pgconn.PgConn) error {
	if err := conn.Exec(ctx, outdatedSQL).Close(); Code(err) == "57P01" { // admin_shutdown
		return errOutdatedSession
	}
	return nil // if this user may not end sessions, the connection can still read
}
