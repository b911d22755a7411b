package migrations

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/jetboxhq/jetbox/internal/database"
)

// The first release (integration/released/releases) had other tables. Its databases are carried over here. Those
// of the second one have the tables that 00018 to 00025 make.

// originSQL returns the version of a schema from before functions/, or 0, and a checksum of its functions.
const originSQL = `
SELECT (SELECT coalesce(max(version_id), 0) FROM jetbox.migration
		WHERE is_applied AND to_regprocedure('jetbox.schema_state()') IS NULL HAVING bool_or(version_id = 1)),
	(SELECT coalesce(md5(string_agg(proname || pg_get_function_arguments(oid) || prosrc, '' ORDER BY proname COLLATE "C", pg_get_function_arguments(oid) COLLATE "C")), '')
	FROM pg_proc WHERE pronamespace = 'jetbox'::regnamespace)`

// isFirst reports whether the schema was created by the first release. It returns errNoRelease if the schema matches no release.
func isFirst(ctx context.Context, db database.DB) (bool, error) {
	var version *int64
	var sum string
	err := db.QueryRow(ctx, originSQL).Scan(&version, &sum)
	if code := database.Code(err); code == "42P01" || code == "3F000" { // no such table or schema
		return false, nil
	}
	switch {
	case err != nil:
		return false, fmt.Errorf("determine which release created the schema: %w", err)
	case version == nil || *version >= 25 && sum == "be2c76b61ae58dda7a9a75e487565cd6": // the second release
		return false, nil
	case *version == 20 && sum == "a0db5f04719a1e460a89c5ea16a62c05":
		return true, nil
	}
	return false, errNoRelease
}

var errNoRelease = fmt.Errorf("%w: this schema was not created by any release of jetbox, so nothing was changed. To keep its data, "+
	"see docs/upgrade.md, \"Schemas from unreleased builds\"", ErrVersion)

// Notice returns what an operator should know before Up, if Up will do more than add to the schema, or will install it without roles.
// It is empty if there is nothing.
func Notice(ctx context.Context, cfg *pgx.ConnConfig) (text string, err error) {
	err = reading(ctx, cfg, func(conn *pgx.Conn) error {
		first, err := isFirst(ctx, conn)
		if err != nil && !errors.Is(err, errNoRelease) { // Up reports errNoRelease
			return err
		}
		if !first {
			text, err = ownerOnlyNotice(ctx, conn)
			return err
		}
		var batches int64
		if err := conn.QueryRow(ctx, `SELECT count(*) FROM jetbox.relay_batch`).Scan(&batches); err != nil {
			return err
		}
		text = fmt.Sprintf("this database was created by the first release: its tables will be converted to the current layout, "+
			"keeping all data. This takes one transaction of about %s, which blocks INSERTs. Daemons of the first release must not "+
			"be running.", carryTime(batches))
		return nil
	})
	return text, err
}

// carryTime goes by the ledger: it is all that is copied.
func carryTime(batches int64) time.Duration {
	return time.Second + (time.Duration(batches) * 50 * time.Microsecond).Round(time.Second)
}

// carryOver brings a database of the first release to the schema of today, in one transaction. It
// returns the number of files, and 0 for any other database.
func carryOver(ctx context.Context, conn *pgx.Conn) (n int, err error) {
	if first, err := isFirst(ctx, conn); !first {
		return 0, err
	}
	err = pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		n, err = carryFirst(ctx, tx)
		return inTheWay(err)
	})
	return n, err
}

func carryFirst(ctx context.Context, tx pgx.Tx) (int, error) {
	if err := refuseOldDaemons(ctx, tx); err != nil {
		return 0, err
	}
	var tables, later string // those of the second release, and what has changed since
	for _, m := range numbered(0) {
		if m.Version <= secondRelease {
			tables += text(m.File)
		} else {
			later += text(m.File)
		}
	}
	steps := []string{
		lockAllSQL, text("first/aside.sql"), tables, text("first/back.sql"), later,
		fmt.Sprintf(`DELETE FROM jetbox.migration; INSERT INTO jetbox.migration (version_id, is_applied) SELECT v, true FROM generate_series(0, %d) v`, Latest()),
	}
	if err := run(ctx, tx, steps...); err != nil {
		return 0, err
	}
	n, err := redefine(ctx, tx, lockFor)
	if err == nil {
		err = run(ctx, tx, `DROP TABLE jetbox_first.relay_batch, jetbox_first.relay_lease; DROP SCHEMA jetbox_first`)
	}
	return len(numbered(0)) + n, err
}

// inTheWay names what of the application's the schema cannot be changed under.
func inTheWay(err error) error {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Code == "2BP01" { // dependent_objects_still_exist
		return fmt.Errorf("%w: nothing was changed, because some of the application's objects depend on jetbox objects that "+
			"must be changed: %s. Drop them, migrate, and create them again: %w", ErrVersion, strings.NewReplacer("\n", ", ", "jetbox_first.", "jetbox.").Replace(e.Detail), err)
	}
	return err
}

// reading calls fn with a connection that may go through any pooler.
func reading(ctx context.Context, cfg *pgx.ConnConfig, fn func(*pgx.Conn) error) error {
	conn, err := database.Open(ctx, cfg)
	if err != nil {
		return fmt.Errorf("%w: %w", database.ErrConnect, err)
	}
	defer func() { _ = conn.Close(ctx) }() // nothing was written, so the error does not matter
	return fn(conn)
}
