// Package tempdb makes a database on a server that others may use too, and removes it again.
package tempdb

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/localenv"
	"github.com/jetboxhq/jetbox/migrations"
)

// Database is a database with the schema jetbox. Its maker calls Drop at the end.
type Database struct {
	Config *pgxpool.Config
	Server string // which one, in words

	name  string
	admin *pgx.Conn
	roles string             // that the server had before, with commas
	own   *localenv.Postgres // nil: the server is not ours
}

const (
	ourRoles = `FROM pg_roles WHERE rolname IN
	('jetbox_producer', 'jetbox_relay', 'jetbox_worker', 'jetbox_consumer', 'jetbox_api', 'jetbox_operator')`
	rolesSQL = `SELECT coalesce(string_agg(rolname, ','), '') ` + ourRoles
	// dropRolesSQL keeps roles in use: another database was migrated meanwhile.
	dropRolesSQL = `
DO $$ DECLARE role name; BEGIN
	FOR role IN SELECT rolname ` + ourRoles + ` AND rolname <> ALL ('{%s}') LOOP
		-- Postgres reports an internal error if another database that uses the role is being dropped.
		BEGIN EXECUTE 'DROP ROLE ' || role; EXCEPTION WHEN dependent_objects_still_exist OR internal_error THEN NULL; END;
	END LOOP;
END $$`
	// Two processes that make a database on one server take turns: roles belong to the server.
	lockSQL   = `SELECT pg_advisory_lock(hashtext('jetbox tempdb'))`
	unlockSQL = `SELECT pg_advisory_unlock(hashtext('jetbox tempdb'))`
)

// Create makes the database name on a server. Nil is a private one with these settings and its data in dir.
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
	database.OwnSessions(&cfg.ConnConfig.Config) // admin is idle from here until Drop
	admin, err := pgx.ConnectConfig(ctx, cfg.ConnConfig)
	if err != nil {
		return nil, fmt.Errorf("connect to Postgres: %w", err)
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
		return nil, errors.Join(err, d.Drop(context.WithoutCancel(ctx)))
	}
	return d, nil
}

// create leaves admin with the lock, for the migrations.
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

// Drop removes the database, and the roles that came with it, and ends a private server.
func (d *Database) Drop(ctx context.Context) error {
	_, err := d.admin.Exec(ctx, `DROP DATABASE `+d.name+` WITH (FORCE)`)
	if err == nil {
		_, err = d.admin.Exec(ctx, lockSQL)
	}
	if err == nil {
		_, err = d.admin.Exec(ctx, fmt.Sprintf(dropRolesSQL, d.roles))
	}
	if err != nil {
		err = fmt.Errorf("drop database %s: %w", d.name, err)
	}
	err = errors.Join(err, d.admin.Close(ctx))
	if d.own != nil {
		err = errors.Join(err, d.own.Stop())
	}
	return err
}

// DSN is how another process reaches the database. Settings in pairs, as "host", "127.0.0.1", win over the user's.
func (d *Database) DSN(settings ...string) string {
	return with(d.Config.ConnString(), append([]string{"dbname", d.name}, settings...))
}

// with is dsn, a URL or libpq's words, with other settings.
func with(dsn string, settings []string) string {
	u, err := url.Parse(dsn)
	if err != nil || !strings.Contains(dsn, "://") {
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
