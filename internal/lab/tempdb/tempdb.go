// Package tempdb creates and drops a temporary database, on a server that may be shared with other users.
package tempdb

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/host/localenv"
	"github.com/jetboxhq/jetbox/migrations"
)

// Database is a temporary database with the jetbox schema. The caller of Create must call Drop.
type Database struct {
	Config *pgxpool.Config
	Server string // a human-readable description of the server

	name  string
	admin *pgx.Conn
	roles string             // the roles that existed before the database was created, separated by commas
	own   *localenv.Postgres // the private server, or nil if an existing server is used
}

const (
	ourRoles = `FROM pg_roles WHERE rolname IN
	('jetbox_producer', 'jetbox_relay', 'jetbox_worker', 'jetbox_consumer', 'jetbox_api', 'jetbox_operator')`
	rolesSQL = `SELECT coalesce(string_agg(rolname, ','), '') ` + ourRoles
	// dropRolesSQL drops the roles that the migrations have created. It keeps any role that is still in use, which happens if
	// another database has been migrated in the meantime.
	dropRolesSQL = `
DO $$ DECLARE role name; BEGIN
	FOR role IN SELECT rolname ` + ourRoles + ` AND rolname <> ALL ('{%s}') LOOP
		-- Postgres reports an internal error if another database that uses the role is being dropped.
		BEGIN EXECUTE 'DROP ROLE ' || role; EXCEPTION WHEN dependent_objects_still_exist OR internal_error THEN NULL; END;
	END LOOP;
END $$`
	// This lock serializes the processes that create or drop a database on one server, because roles are shared by all of its
	// databases.
	lockSQL   = `SELECT pg_advisory_lock(hashtext('jetbox tempdb'))`
	unlockSQL = `SELECT pg_advisory_unlock(hashtext('jetbox tempdb'))`
)

// Create creates a database with the given name on server. If server is nil, it first starts a private server with the
// given settings and with its data in dir.
func Create(ctx context.Context, server *pgxpool.Config, dir, name string, settings ...string) (*Database, error) {
	if server != nil {
		return createOn(ctx, server, name)
	}
	own, err := localenv.StartPostgres(ctx, dir, settings...)
	if err != nil {
		return nil, err
	}
	var d *Database
	if server, err = pgxpool.ParseConfig(own.URL()); err == nil {
		d, err = createOn(ctx, server, name)
	}
	if err != nil {
		return nil, errors.Join(err, own.Stop())
	}
	d.own, d.Server = own, own.Origin()
	return d, nil
}

func createOn(ctx context.Context, server *pgxpool.Config, name string) (*Database, error) {
	cfg := server.Copy()
	database.OwnSessions(cfg.ConnConfig) // the admin connection must survive being idle until Drop
	admin, err := pgx.ConnectConfig(ctx, cfg.ConnConfig)
	if err != nil {
		return nil, fmt.Errorf("connect to Postgres: %w", err)
	}
	if err := database.RequireSession(ctx, admin); err != nil { // create takes a session-level lock
		return nil, errors.Join(err, admin.Close(ctx))
	}
	d := &Database{Config: cfg, name: name, admin: admin}
	d.Server = "PostgreSQL " + admin.PgConn().ParameterStatus("server_version") + " on " + cfg.ConnConfig.Host
	d.Config.ConnConfig.Database = name
	if err := d.create(ctx); err != nil {
		return nil, errors.Join(fmt.Errorf("create database: %w", err), admin.Close(context.WithoutCancel(ctx)))
	}
	_, err = migrations.Up(ctx, d.Config.ConnConfig)
	if err == nil {
		_, err = admin.Exec(ctx, unlockSQL)
	}
	if err != nil {
		return nil, errors.Join(err, d.Drop(ctx))
	}
	return d, nil
}

// create creates the database. It returns with d.admin still holding the advisory lock, so that the lock also covers the
// migrations.
func (d *Database) create(ctx context.Context) error {
	if _, err := d.admin.Exec(ctx, lockSQL); err != nil {
		return err
	}
	if err := d.admin.QueryRow(ctx, rolesSQL).Scan(&d.roles); err != nil {
		return err
	}
	_, err := d.admin.Exec(ctx, `CREATE DATABASE `+d.name+` TEMPLATE template0 ENCODING 'UTF8' LC_COLLATE 'C' LC_CTYPE 'C'`)
	return err
}

// Drop drops the database and the roles that were created with it. If the server is private, Drop also stops it. It works
// even if ctx is done.
func (d *Database) Drop(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 30*time.Second)
	defer cancel()
	err := database.Exec(ctx, d.admin, "drop database "+d.name, `DROP DATABASE `+d.name+` WITH (FORCE)`)
	if err == nil {
		err = database.Exec(ctx, d.admin, "drop the roles of database "+d.name, lockSQL+";"+fmt.Sprintf(dropRolesSQL, d.roles))
	}
	err = errors.Join(err, d.admin.Close(ctx))
	if d.own != nil {
		err = errors.Join(err, d.own.Stop())
	}
	return err
}

// DSN returns a connection string with which another process can reach the database. The settings are pairs of name and
// value, such as "host", "127.0.0.1", and override those in the user's connection string.
func (d *Database) DSN(settings ...string) string {
	return with(d.Config.ConnString(), append([]string{"dbname", d.name}, settings...))
}

// with returns dsn with the given pairs of name and value applied. The dsn may be a URL or a libpq keyword/value string.
func with(dsn string, settings []string) string {
	u, err := url.Parse(dsn)
	if err != nil || u.Scheme == "" {
		for pair := range slices.Chunk(settings, 2) {
			dsn += " " + pair[0] + "='" + strings.NewReplacer(`\`, `\\`, `'`, `\'`).Replace(pair[1]) + "'"
		}
		return dsn
	}
	q := u.Query()
	for pair := range slices.Chunk(settings, 2) {
		q.Set(pair[0], pair[1])
	}
	u.RawQuery = q.Encode()
	return u.String()
}
