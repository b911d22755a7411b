package database

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

// pgx has two kinds of configuration. The kind from ParseConfig has fields that can be changed. The kind from pgx.Connect2 or pgxpool.New2
// only stores the arguments of that call, and pgx ignores its fields. jetbox changes the fields of both kinds. For the second kind,
// Editable fills the fields from the stored arguments, and Connect2Options converts the fields back.

// Editable returns a copy of cfg whose hooks, query mode and RuntimeParams can be changed, whichever function of pgx has created cfg.
func Editable(cfg *pgx.ConnConfig) *pgx.ConnConfig {
	cfg = cfg.Copy()
	options := cfg.Connect2Options
	if options == nil || cfg.BuildFrontend != nil { // every editable configuration has BuildFrontend
		return cfg
	}
	if cfg.RuntimeParams == nil {
		cfg.RuntimeParams = map[string]string{}
	}
	cfg.AfterConnect, cfg.BuildContextWatcherHandler = options.ConnectOptions2.AfterConnect, options.BuildContextWatcherHandler
	cfg.OnNotice, cfg.OnNotification = options.OnNotice, options.OnNotification
	if cfg.BuildFrontend = options.BuildFrontend; cfg.BuildFrontend == nil {
		cfg.BuildFrontend = pgproto3.NewFrontend
	}
	if cfg.OnPgError = options.OnPgError; cfg.OnPgError == nil {
		cfg.OnPgError = func(_ *pgconn.PgConn, e *pgconn.PgError) bool { return !strings.EqualFold(e.Severity, "FATAL") }
	}
	if cfg.DefaultQueryExecMode == 0 {
		resolveQueryMode(cfg)
	}
	return cfg
}

// resolveQueryMode sets the query mode and the cache sizes, which the configuration of a pool from pgxpool.New2 leaves empty.
func resolveQueryMode(cfg *pgx.ConnConfig) {
	parsed, err := pgx.ParseConfig(cfg.Connect2String)
	if err != nil { // Connect2 uses a different parser, and reports the error itself if the string is invalid
		parsed = &pgx.ConnConfig{DefaultQueryExecMode: pgx.QueryExecModeCacheDescribe, DescriptionCacheCapacity: cacheCapacity}
	}
	options := cfg.Connect2Options
	cfg.DefaultQueryExecMode = valueOr(options.DefaultQueryExecMode, parsed.DefaultQueryExecMode)
	cfg.StatementCacheCapacity = valueOr(options.StatementCacheCapacity, parsed.StatementCacheCapacity)
	cfg.DescriptionCacheCapacity = valueOr(options.DescriptionCacheCapacity, parsed.DescriptionCacheCapacity)
}

func valueOr[T any](p *T, otherwise T) T {
	if p == nil {
		return otherwise
	}
	return *p
}

var errIgnoredField = errors.New("a configuration from pgx.Connect2 or pgxpool.New2 cannot be given another Host, Port, Database, User, Password or TLSConfig: " +
	"change its connection string, or set PasswordProvider or TLSProvider in its options")

// Connect2Options returns the options for pgx.Connect2 that correspond to cfg, which is the result of Editable and has Connect2Options.
func Connect2Options(cfg *pgx.ConnConfig) (pgx.ConnectOptions2, error) {
	options := cfg.Connect2Options.Copy()
	if cfg.Host+cfg.Database+cfg.User+cfg.Password != "" || cfg.Port != 0 || cfg.TLSConfig != nil {
		return options, errIgnoredField
	}
	options.DefaultQueryExecMode = new(cfg.DefaultQueryExecMode)
	options.StatementCacheCapacity, options.DescriptionCacheCapacity = new(cfg.StatementCacheCapacity), new(cfg.DescriptionCacheCapacity)
	options.Tracer, options.BuildFrontend, options.BuildContextWatcherHandler = cfg.Tracer, cfg.BuildFrontend, cfg.BuildContextWatcherHandler
	options.OnNotice, options.OnNotification, options.OnPgError = cfg.OnNotice, cfg.OnNotification, cfg.OnPgError
	parameters := maps.Clone(cfg.RuntimeParams)
	options.ConnectOptions2.AfterConnect = setParameters(parameters, cfg.AfterConnect)
	if ours, theirs := cfg.ValidateConnect, options.ValidateConnect; ours != nil {
		options.ValidateConnect = func(ctx context.Context, conn *pgconn.PgConn, info pgconn.ConnectionInfo) error {
			if err := ours(ctx, conn); err != nil || theirs == nil {
				return err
			}
			return theirs(ctx, conn, info)
		}
	}
	if hook := options.AfterConnect; hook != nil {
		options.AfterConnect = func(ctx context.Context, conn *pgx.Conn) error {
			if err := hook(ctx, conn); err != nil {
				return err
			}
			return setParameters(parameters, repeatSetUp)(ctx, conn.PgConn())
		}
	}
	return options, nil
}

// setParameters returns a hook that sets the run-time parameters, and then calls next unless that is nil. pgx.Connect2 has no option
// that sends parameters in the startup message.
func setParameters(parameters map[string]string, next pgconn.AfterConnectFunc) pgconn.AfterConnectFunc {
	return func(ctx context.Context, conn *pgconn.PgConn) error {
		for _, name := range slices.Sorted(maps.Keys(parameters)) {
			if conn.ParameterStatus(name) == parameters[name] {
				continue
			}
			args := [][]byte{[]byte(name), []byte(parameters[name])}
			if _, err := conn.ExecParams(ctx, `SELECT pg_catalog.set_config($1, $2, false)`, args, nil, nil, nil).Close(); err != nil {
				return fmt.Errorf("set %s: %w", name, err)
			}
		}
		if next == nil {
			return nil
		}
		return next(ctx, conn)
	}
}

// dial connects with pgx.ConnectConfig or pgx.Connect2, depending on the kind of cfg. cfg must come from Editable.
func dial(ctx context.Context, cfg *pgx.ConnConfig) (*pgx.Conn, error) {
	cfg.ConnectTimeout = cmp.Or(cfg.ConnectTimeout, defaultConnectTimeout)
	if cfg.Connect2Options == nil {
		return pgx.ConnectConfig(ctx, cfg)
	}
	ctx, cancel := context.WithTimeout(ctx, cfg.ConnectTimeout)
	defer cancel()
	options, err := Connect2Options(cfg)
	if err != nil {
		return nil, err
	}
	return pgx.Connect2(ctx, cfg.Connect2String, options)
}

// withoutSetUp returns a copy of cfg whose connections change nothing in their sessions, and are not traced.
func withoutSetUp(cfg *pgx.ConnConfig) *pgx.ConnConfig {
	cfg = Editable(cfg)
	cfg.AfterConnect, cfg.Tracer = nil, nil
	if cfg.Connect2Options != nil {
		cfg.Connect2Options.AfterConnect, cfg.RuntimeParams = nil, nil
	}
	return cfg
}

// isInvalidInput reports whether err says that the arguments of pgx.Connect2 can never open a connection.
func isInvalidInput(err error) bool {
	e, ok := errors.AsType[*pgconn.ConnectionError](err)
	return ok && e.Phase == "input" || errors.Is(err, errIgnoredField)
}
