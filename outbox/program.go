package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/wait"
	"github.com/jetboxhq/jetbox/outbox/internal/lease"
)

// Several programs may share a database, and only one relay is the leader. Each program lists its schedules and rules in
// jetbox.program, and a relay removes a schedule or rule only if no program lists it. A relay stores its program's configuration when it becomes
// the leader, and also as a standby if the leader belongs to another program. declare.go does the same for a process without a relay.

// program is the part of a relay's configuration that is stored in the database.
type program struct {
	name          string
	rules         []Rule
	schedules     []Repeat
	subscriptions []Subscription
	streams       string
	started       time.Time
	claimed       *atomic.Bool // this process has stored its configuration in jetbox.program
	firstXID      int64        // rule changes made by this or a later transaction are kept; zero until the relay has connected
}

func newProgram(c RelayConfig) program {
	var streams []string
	for _, s := range c.Streams {
		streams = append(streams, fmt.Sprint("stream ", s.Name, " ", slices.Sorted(slices.Values(s.Subjects))))
	}
	for _, name := range c.subscribedStreams() {
		streams = append(streams, "subscription "+name)
	}
	slices.Sort(streams)
	return program{
		name: c.Program, rules: c.Subjects, schedules: c.Repeat, subscriptions: c.Subscriptions,
		streams: strings.Join(streams, ", "), started: time.Now(), claimed: &atomic.Bool{},
	}
}

const latestStreamsSQL = `SELECT coalesce((SELECT streams FROM jetbox.program WHERE name <> $1 ORDER BY started_at DESC LIMIT 1), $2)`

// mayLead returns an error if p has no configuration of its own, and would remove streams or subscriptions by becoming the leader.
func (p program) mayLead(ctx context.Context, conn *pgx.Conn) error {
	if p.name != fallbackProgram {
		return nil
	}
	ctx, stop := wait.Drain(ctx, lease.Grace)
	defer stop()
	var declared string
	if err := conn.QueryRow(ctx, latestStreamsSQL, p.name, p.streams).Scan(&declared); err != nil {
		return fmt.Errorf("look up the declared streams: %w", err)
	}
	if declared == p.streams {
		return nil
	}
	return fmt.Errorf("this process has no jetbox.yaml, but the database was last used with a configuration that declares %s: "+
		"pass that file with --config, or create an empty jetbox.yaml to return to the default stream", declared)
}

// storedRepeat is a schedule in jetbox.program. Its payload is a string, so that it is kept byte for byte.
type storedRepeat struct {
	Repeat
	Payload string
}

// args returns the named arguments that describe p.
func (p program) args() pgx.NamedArgs {
	schedules, rules := map[string]storedRepeat{}, map[string]Rule{}
	for _, r := range p.schedules {
		schedules[r.Name] = storedRepeat{r, string(r.Payload)}
	}
	for _, r := range p.rules {
		rules[r.Pattern] = r
	}
	return pgx.NamedArgs{"name": p.name, "streams": p.streams, "age": time.Since(p.started), "schedules": schedules, "rules": rules}
}

// runningSQL takes a lock that shows other relays that the program is running. It does not wait for the lock, because
// any database user could hold that lock.
const runningSQL = `
SELECT pg_try_advisory_lock_shared(hashtext('jetbox.program'), hashtext($1)),
	coalesce(nullif($2::bigint, 0), pg_snapshot_xmax(pg_current_snapshot())::text::bigint), jetbox.hold_rules($3)`

// start calls markRunning. On the process's first connection, it first calls check.
func (p *program) start(ctx context.Context, conn *pgx.Conn) error {
	if p.firstXID == 0 {
		if err := p.check(ctx, conn); err != nil {
			return err
		}
	}
	return p.markRunning(ctx, conn)
}

// check returns an error, for which database.IsRefused is true, if p's rules or schedules conflict with those of other programs.
func (p program) check(ctx context.Context, conn *pgx.Conn) error {
	return database.Transact(ctx, conn, func(tx pgx.Tx) error {
		if err := p.checkConsumers(ctx, tx); err != nil {
			return err
		}
		return p.checkSchedules(ctx, tx)
	})
}

// markRunning shows other relays that p is running for as long as conn is open. The first call also sets p.firstXID.
func (p *program) markRunning(ctx context.Context, conn *pgx.Conn) error {
	if err := conn.QueryRow(ctx, runningSQL, p.name, p.firstXID, p.args()["rules"]).Scan(nil, &p.firstXID, nil); err != nil {
		return fmt.Errorf("mark the program as running: %w", err)
	}
	return nil
}

// claimSQL stores the program's schedules and rules. It also cleans up the lists of other programs that are not
// running: it removes every schedule and rule that this program declares now or declared previously. Such a list may
// have been stored by this program under an earlier name, and would otherwise keep these schedules and rules alive
// forever.
//
// Subjects that have been removed from the program's streams are treated like those of a removed handler, so that their messages
// survive a rollback.
const claimSQL = `
WITH own AS (
	SELECT @schedules::jsonb AS schedules, @rules::jsonb AS rules UNION ALL SELECT schedules, rules FROM jetbox.program WHERE name = @name
), taken AS (
	UPDATE jetbox.program SET schedules = schedules - ARRAY (SELECT jsonb_object_keys(own.schedules) FROM own),
		rules = rules - ARRAY (SELECT jsonb_object_keys(own.rules) FROM own)
	WHERE CASE WHEN name <> @name THEN pg_try_advisory_xact_lock(hashtext('jetbox.program'), hashtext(name)) END
), removed AS (
	INSERT INTO jetbox.former_handler AS f SELECT s, now() + coalesce((SELECT max(timeout) FROM jetbox.worker_handlers), '1 hour') FROM (
		SELECT string_to_table(list[1], ' ') FROM jetbox.program, regexp_matches(streams, '[[]([^]]+)', 'g') AS list WHERE name = @name AND started_at > 'epoch'
		EXCEPT SELECT regexp_split_to_table(@streams, '[][ ]')) AS old (s) ORDER BY s
	ON CONFLICT (pattern) DO UPDATE SET until = greatest(f.until, excluded.until)
)
INSERT INTO jetbox.program AS p (name, schedules, rules, streams, started_at, leader, from_worker)
VALUES (@name, @schedules, @rules, @streams, clock_timestamp() - @age::interval, @leader, @from_worker)
ON CONFLICT (name) DO UPDATE SET schedules = excluded.schedules, rules = excluded.rules, streams = excluded.streams,
	started_at = excluded.started_at, leader = coalesce(excluded.leader, p.leader), from_worker = excluded.from_worker
WHERE p.from_worker OR NOT excluded.from_worker`

// conflictsSQL finds the schedules and rules that another program declares differently.
const conflictsSQL = `
SELECT other.name AS program, c.kind, c.key AS name
FROM jetbox.program own JOIN jetbox.program other ON other.name <> own.name, LATERAL (
	SELECT 'schedule' AS kind, s.key FROM jsonb_each(own.schedules) s WHERE other.schedules -> s.key <> s.value
	UNION ALL
	SELECT 'rule', r.key FROM jsonb_each(own.rules) r WHERE other.rules -> r.key <> r.value) c
WHERE own.name = $1`

type conflict struct{ Program, Kind, Name string }

// stoppedRivalSQL reports whether a conflicting or renamed program has stopped, and clears the schedules and rules of a renamed
// program. A stopped program counts as renamed if it had exactly the same handlers as this program on a work queue. Two such
// programs cannot run side by side, because each subject has only one consumer. A stopped program that had additional handlers also
// counts as renamed if it started after this program and was never the leader, as happens in an aborted deployment.
const stoppedRivalSQL = `
WITH renamed AS (
	UPDATE jetbox.program p SET schedules = '{}', rules = p.rules - ARRAY ( -- claimSQL removes the others, so that they do not look like changes made in SQL
		SELECT jsonb_object_keys(p.rules) EXCEPT SELECT jsonb_object_keys(rules) FROM jetbox.program WHERE name = $1)
	WHERE CASE WHEN p.name <> $1 AND (p.schedules, p.rules) <> ('{}', '{}') AND EXISTS (
		SELECT FROM jetbox.worker_handlers old JOIN jetbox.worker_handlers own USING (stream) JOIN jetbox.relay_stream s ON s.name = stream AND s.queue
		WHERE old.program = p.name AND own.program = $1 AND jetbox.is_live(own) AND NOT own.fallback
			AND old.known @> own.known AND old.scope = own.scope
			AND (old.known <@ own.known OR p.leader IS NULL AND p.started_at > (SELECT started_at FROM jetbox.program WHERE name = $1)))
	THEN pg_try_advisory_xact_lock(hashtext('jetbox.program'), hashtext(p.name)) END RETURNING 1)
SELECT EXISTS (TABLE renamed) OR EXISTS (SELECT FROM (` + conflictsSQL + ` OFFSET 0) c WHERE pg_try_advisory_xact_lock(hashtext('jetbox.program'), hashtext(c.program)))`

// reclaim writes the configuration again after another program has stopped, if that program declared parts of it differently or
// was this program under another name. It also removes the schedules of standbys that have stopped, and relaxes
// the rules that only stopped processes have made stricter.
func (s *settings) reclaim(ctx context.Context) error {
	var stopped bool
	if err := s.conn.QueryRow(ctx, stoppedRivalSQL, s.name).Scan(&stopped); err != nil {
		return fmt.Errorf("look for conflicts with stopped programs: %w", err)
	}
	s.incomplete = s.incomplete || stopped
	return cmp.Or(s.relaxRules(ctx), s.dropObsoleteSchedules(ctx), s.writeRest(ctx))
}

// releasedSQL finds the schedules and rules that this program no longer declares but another running program still
// does. It returns the other program's definitions of them.
const releasedSQL = `
SELECT jsonb_agg(s.value) FILTER (WHERE s.kind = 'schedule'), jsonb_agg(s.value) FILTER (WHERE s.kind = 'rule')
FROM jetbox.program own JOIN jetbox.program other ON other.name <> own.name, LATERAL (
	SELECT 'schedule' AS kind, value FROM jsonb_each(other.schedules) WHERE own.schedules ? key AND NOT @schedules::jsonb ? key
	UNION ALL
	SELECT 'rule', value FROM jsonb_each(other.rules) WHERE own.rules ? key AND NOT @rules::jsonb ? key) s
WHERE own.name = @name AND NOT pg_try_advisory_xact_lock(hashtext('jetbox.program'), hashtext(other.name))`

// claim records the schedules and rules that the program declares. If the program no longer declares a schedule or rule
// that another program still does, the other program's definition is written afterwards.
func (s *settings) claim(ctx context.Context) error {
	args := s.args()
	var schedules []storedRepeat
	var rules []Rule
	if err := s.conn.QueryRow(ctx, releasedSQL, args).Scan(&schedules, &rules); err != nil {
		return outlive(ctx, s.conn, s.log, slog.LevelWarn, "write the configuration", err)
	}
	for _, r := range schedules {
		r.Repeat.Payload = []byte(r.Payload)
		s.releasedSchedules = append(s.releasedSchedules, r.Repeat)
	}
	s.releasedRules = append(s.releasedRules, rules...)
	args["leader"], args["from_worker"] = database.Nullable(s.leader), s.worker
	err := s.transact(ctx, func(tx pgx.Tx) error {
		if !s.claimed.Load() { // another program may have started at the same time
			if err := s.checkSchedules(ctx, tx); err != nil {
				return err
			}
		}
		return database.Exec(ctx, tx, "write program "+s.name, claimSQL, args)
	})
	if err != nil {
		return err
	}
	s.claimed.CompareAndSwap(false, !s.incomplete)
	conflicts, err := database.Collect[conflict](ctx, s.conn, "check for conflicts with other programs", conflictsSQL, s.name)
	for _, c := range conflicts {
		s.log.LogAttrs(ctx, slog.LevelWarn, "another program declares this schedule or rule differently, and the program that started last wins: declare it in only one program",
			slog.String(c.Kind, c.Name), slog.String("program", c.Program))
	}
	return outlive(ctx, s.conn, s.log, slog.LevelWarn, "write the configuration", err)
}

// leaderSQL returns the leader's program, and whether its schedules or rules differ from this program's. It also
// reports whether a process of this program that started later than this one has already stored a configuration.
const leaderSQL = `
SELECT name, streams, (schedules, rules) <> (@schedules::jsonb, @rules::jsonb),
	EXISTS (SELECT FROM jetbox.program WHERE name = @name AND started_at > clock_timestamp() - @age::interval + '1 second')
FROM jetbox.program WHERE leader = @leader`

// writeAsStandby stores this relay's configuration if the leader belongs to another program. If the leader belongs to the
// same program, only new schedules, and new or stricter rules, are stored now. The rest takes effect when this relay becomes the leader, as a
// rolling deployment requires. The result is false if writeAsStandby has to be called again for the same leader.
func (s *settings) writeAsStandby(ctx context.Context, leader string) (done bool, err error) {
	if err := cmp.Or(s.request(ctx), s.mergeRules(ctx)); err != nil || s.incomplete {
		return false, err
	}
	var name, streams string
	var differs, superseded bool
	args := s.args()
	args["leader"] = leader
	err = s.conn.QueryRow(ctx, leaderSQL, args).Scan(&name, &streams, &differs, &superseded)
	switch {
	case errors.Is(err, pgx.ErrNoRows): // the leader has only just been elected, or belongs to an earlier release
		return false, nil
	case err != nil:
		return false, fmt.Errorf("look up the leader's program: %w", err)
	case name == s.name && (differs || streams != s.streams):
		s.log.LogAttrs(ctx, slog.LevelWarn, "this process has streams, subscriptions, schedules or rules that differ from the leader's, and they will apply only when this process becomes "+
			"the leader, except for a subject's first schedules, new or stricter rules, and new subjects of a subscription. This is normal during a deployment. If the two processes run different programs, give each its own consumer name", slog.String("program", name))
		// A newer process may belong to another service with the same consumer, so this one keeps its schedules in any case.
		if err = s.writeEach(ctx, addRepeatSQL, s.schedules); err == nil && !superseded {
			err = s.addRules(ctx)
		}
		return err == nil && !s.incomplete, err
	case name == s.name || superseded || s.name == fallbackProgram:
		return true, nil
	}
	if streams != s.streams {
		s.log.LogAttrs(ctx, slog.LevelError, "the leader's program has different streams or subscriptions, and only the leader's are used: declare the same ones in every program",
			slog.String("program", name), slog.String("leader_has", streams), slog.String("this_has", s.streams))
	}
	s.incomplete = true
	err = s.writeRest(ctx)
	return err == nil && !s.incomplete, err
}
