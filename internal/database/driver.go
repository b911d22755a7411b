package database

import (
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgconn/ctxwatch"
)

// jetbox often gets the application's URL or pool configuration, whose pgx options were chosen for the application's
// queries. This file sets the options that our own statements rely on. session.go does the same for the server's settings.

// cacheCapacity is the default size of the statement cache and the description cache in pgx.
const cacheCapacity = 512

// OwnDriver sets the pgx options for connections that may go through a pooler in transaction mode.
//
// Our statements need Postgres to describe their parameters and results: without that, pgx cannot encode arrays of
// UUIDs or JSON, and returns every column as text. If cfg turns named prepared statements off, they stay off, and pgx
// caches the descriptions instead.
func OwnDriver(cfg *pgx.ConnConfig) {
	if cfg.DefaultQueryExecMode != pgx.QueryExecModeCacheStatement || cfg.StatementCacheCapacity <= 0 {
		cfg.DefaultQueryExecMode = pgx.QueryExecModeCacheDescribe
	}
	if cfg.DescriptionCacheCapacity <= 0 {
		cfg.DescriptionCacheCapacity = cacheCapacity
	}
	if cfg.RuntimeParams == nil {
		cfg.RuntimeParams = map[string]string{}
	}
	cfg.RuntimeParams["client_encoding"] = "UTF8" // pgx assumes UTF-8, and does not convert other encodings
}

// LastingDriver is like OwnDriver, but for connections that keep their session and never run the application's code,
// such as the relay's. They always prepare their statements, receive their own notifications, and stop waiting as soon
// as their context is done.
func LastingDriver(cfg *pgx.ConnConfig) {
	cfg.DefaultQueryExecMode = pgx.QueryExecModeCacheStatement
	cfg.StatementCacheCapacity = max(cfg.StatementCacheCapacity, cacheCapacity)
	OwnDriver(cfg)
	cfg.OnNotification = nil
	cfg.BuildContextWatcherHandler = func(conn *pgconn.PgConn) ctxwatch.Handler {
		return &pgconn.DeadlineContextWatcherHandler{Conn: conn.Conn()}
	}
}
