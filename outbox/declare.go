package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// Declare applies the rules and schedules of cfg for a process that runs a worker but no relay. If a relay declares cfg.Program, Declare only
// adds the rules and schedules that this relay lacks, and tightens any rule that is weaker than the one in cfg. These changes last until
// ctx is done. Otherwise it replaces the program's rules and
// schedules, as a relay would. It needs the role jetbox_worker, and keeps one connection open unless there is nothing to declare.
//
// Declare calls stored once, when the worker can start. It blocks until ctx is done, and retries while Postgres is unavailable. It
// returns an error only if a rule or a schedule is refused.
func Declare(ctx context.Context, db *pgx.ConnConfig, cfg RelayConfig, stored func()) error {
	cfg = cfg.withDefaults()
	if err := cfg.checkOverrides(); err != nil {
		return fmt.Errorf("outbox: invalid rules: %w", err)
	}
	d := &declarer{program: newProgram(cfg), db: db, cfg: cfg, stored: sync.OnceFunc(stored)}
	d.subscriptions = nil // they belong to the relay
	var last error
	for !cfg.Fallback {
		err := d.run(ctx)
		if database.IsRefused(err) {
			return fmt.Errorf("outbox: %w", err)
		}
		if err != nil && ctx.Err() == nil && !wait.Alike(last, err) {
			cfg.Logger.LogAttrs(ctx, slog.LevelWarn, "could not store the schedules and rules, will retry", slog.Any("error", err))
		}
		if last = err; err == nil || !wait.Sleep(ctx, lookEvery/5) {
			break
		}
	}
	if ctx.Err() == nil {
		d.stored()
	}
	<-ctx.Done()
	return nil
}

// declarer holds the state of Declare that outlasts a connection.
type declarer struct {
	program
	db     *pgx.ConnConfig
	cfg    RelayConfig
	stored func()

	hasStored bool // the configuration has been in jetbox.program, or belongs to a relay
}

// run keeps the configuration in effect for as long as one connection lasts. It returns nil if there is nothing to do.
func (d *declarer) run(ctx context.Context) error {
	db, err := database.BeforeConnect(d.cfg.BeforeConnect).Apply(ctx, d.db)
	if err != nil {
		return err
	}
	conn, err := database.Open(ctx, db)
	if err != nil {
		return err
	}
	defer func() { _ = database.Close(ctx, conn) }() // the server notices a closed socket too
	s := &declaration{settings: settings{program: d.program, worker: true, conn: conn, log: d.cfg.Logger, hasStandbyRules: true}}
	if err := s.begin(ctx, !d.hasStored); err != nil {
		return err
	}
	for {
		needed, err := s.update(ctx, !d.hasStored)
		if err != nil || !needed {
			return err
		}
		d.hasStored = d.hasStored || !s.incomplete
		d.stored()
		if !wait.Sleep(ctx, lookEvery) {
			return nil
		}
	}
}

// declaration stores a worker's configuration through one connection.
type declaration struct {
	settings
	isMerged  bool      // mergeRules has succeeded
	additions *settings // the rules and schedules that this process has added to those of the programs; nil until it has done so
}

const (
	// versionSQL identifies the schedules and rules of a row of jetbox.program. Each worker holds a lock on its own version.
	versionSQL     = `hashtext('jetbox.version'), hashtext(concat(name, schedules, rules))`
	lockVersionSQL = `SELECT pg_try_advisory_lock_shared(` + versionSQL + `)
FROM (SELECT @name::text AS name, @schedules::jsonb AS schedules, @rules::jsonb AS rules) p`
	// takeOverSQL hands a program to its workers if its relay has been replaced with one that has no configuration.
	takeOverSQL = `
UPDATE jetbox.program SET from_worker = true WHERE name = $1 AND NOT from_worker
	AND EXISTS (SELECT FROM jetbox.program p JOIN jetbox.relay_lease l ON l.owner = p.leader WHERE p.name = '` + fallbackProgram + `')`
	// declaredSQL also returns the streams that the relays have declared, which a worker must not change.
	declaredSQL = `
SELECT p.from_worker, (p.schedules, p.rules) IS DISTINCT FROM (@schedules::jsonb, @rules::jsonb) AS differs,
	CASE WHEN p.from_worker AND (p.schedules, p.rules) <> (@schedules::jsonb, @rules::jsonb) THEN NOT pg_try_advisory_xact_lock(` + versionSQL + `) ELSE false END AS in_use,
	(SELECT r.streams FROM jetbox.program r ORDER BY r.from_worker, r.started_at DESC LIMIT 1) AS streams
FROM (SELECT) one LEFT JOIN jetbox.program p ON p.name = @name`
	listedSQL = `SELECT ARRAY (SELECT jsonb_object_keys(rules) FROM jetbox.program), ARRAY (SELECT jsonb_object_keys(schedules) FROM jetbox.program)`
)

// begin takes the locks that show other processes that this configuration is in use.
func (s *declaration) begin(ctx context.Context, isNew bool) (err error) {
	if s.pooled, err = database.SharesSession(ctx, s.conn); err != nil {
		return fmt.Errorf("check for a connection pooler: %w", err)
	}
	if isNew {
		if err := s.check(ctx, s.conn); err != nil {
			return err
		}
	}
	if s.pooled {
		return nil
	}
	return cmp.Or(s.markRunning(ctx, s.conn), s.request(ctx), database.Exec(ctx, s.conn, "lock the configuration's version", lockVersionSQL, s.args()))
}

// update stores what has to be stored now, and reports whether it has to be called again. A new process replaces the version of
// other workers. An older process does that only after they have stopped, as in an aborted deployment.
func (s *declaration) update(ctx context.Context, isNew bool) (needed bool, err error) {
	if len(s.rules) > 0 && (s.pooled || !s.isMerged) {
		merge := settings{program: s.program, pooled: s.pooled, conn: s.conn, log: s.log}
		if err := merge.mergeRules(ctx); err != nil {
			return false, err
		}
		s.isMerged = !merge.incomplete
	}
	isEmpty := len(s.rules)+len(s.schedules) == 0
	var fromWorker *bool // nil if the program is unknown
	var differs, inUse bool
	var streams *string
	err = database.Transact(ctx, s.conn, func(tx pgx.Tx) error {
		if !isEmpty { // a file that has only handlers must not remove the relay's rules
			if err := database.Exec(ctx, tx, "take over the program", takeOverSQL, s.name); err != nil {
				return err
			}
		}
		return tx.QueryRow(ctx, declaredSQL, s.args()).Scan(&fromWorker, &differs, &inUse, &streams)
	})
	if s.streams = newProgram(RelayConfig{}.withDefaults()).streams; streams != nil {
		s.streams = *streams
	}
	switch owned := fromWorker != nil && *fromWorker; {
	case err != nil:
		return false, fmt.Errorf("look up the program: %w", err)
	case isEmpty && (!owned || isNew && !differs):
		return false, nil
	case fromWorker == nil || owned && differs && (isNew || !inUse && !s.pooled):
		s.incomplete = true
		return true, s.writeRest(ctx)
	case owned && !differs:
		return true, cmp.Or(s.reclaim(ctx), s.dropStandbyRules(ctx, nil))
	case owned && s.pooled:
		return true, nil
	}
	return true, s.add(ctx)
}

// add stores the rules and schedules that no program lists, as a standby does. Behind a pooler, it repeats that in each call,
// because the pooler may have closed the session that held their locks.
func (s *declaration) add(ctx context.Context) error {
	if s.additions == nil {
		var rules, schedules []string
		if err := database.Transact(ctx, s.conn, func(tx pgx.Tx) error { return tx.QueryRow(ctx, listedSQL).Scan(&rules, &schedules) }); err != nil {
			return fmt.Errorf("list the programs' rules and schedules: %w", err)
		}
		s.additions = &settings{conn: s.conn, log: s.log, incomplete: true, program: program{
			rules:     slices.DeleteFunc(slices.Clone(s.rules), func(r Rule) bool { return slices.Contains(rules, r.Pattern) }),
			schedules: slices.DeleteFunc(slices.Clone(s.schedules), func(r Repeat) bool { return slices.Contains(schedules, r.Name) }),
		}}
	}
	a := s.additions
	if len(a.rules)+len(a.schedules) == 0 || !a.incomplete && !s.pooled {
		return nil
	}
	a.incomplete = false
	return errors.Join(a.request(ctx), a.writeEach(ctx, addRepeatSQL, a.schedules), a.addRules(ctx))
}
