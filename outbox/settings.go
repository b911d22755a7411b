package outbox

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/outbox/internal/subscription"
)

// settings writes the parts of the configuration that are stored in the database.
type settings struct {
	program
	leader string // the relay's name in jetbox.relay_lease if it is the leader, and otherwise empty
	worker bool   // the process has no relay
	pooled bool   // the connection has no session of its own, so its advisory locks last as long as the pooler decides
	conn   *pgx.Conn
	log    *slog.Logger

	// These fields hold the rules and schedules that this program no longer declares but another program still does, as
	// defined by that other program.
	releasedRules     []Rule
	releasedSchedules []Repeat

	incomplete bool // part of the configuration has not been written yet

	// dropStandbyRules caches the result of its last query in these fields.
	checkedPatterns []string
	hasStandbyRules bool
}

// writeRest retries the writes that have failed earlier.
func (s *settings) writeRest(ctx context.Context) error {
	if !s.incomplete {
		return nil
	}
	s.incomplete = false
	if err := s.writeRules(ctx); err != nil {
		return err
	}
	return s.writeSchedules(ctx)
}

// beginWriteSQL keeps a relay from removing a schedule or rule that another program is adding at the same moment.
const beginWriteSQL = `SET LOCAL lock_timeout = '2s'; SELECT pg_advisory_xact_lock(hashtext('jetbox.program')); SET LOCAL lock_timeout = '50ms'`

// write stores part of the configuration in the database. It does not wait for a transaction that is changing the same
// row. It returns an error only if the connection is lost or a schedule is refused.
func (s *settings) write(ctx context.Context, what, sql string, args ...any) error {
	return s.transact(ctx, func(tx pgx.Tx) error { return database.Exec(ctx, tx, what, sql, args...) })
}

func (s *settings) transact(ctx context.Context, do func(pgx.Tx) error) error {
	err := pgx.BeginFunc(ctx, s.conn, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, beginWriteSQL); err != nil {
			return err
		}
		return do(tx)
	})
	if database.Code(err) == nameIsTaken {
		return err
	}
	s.incomplete = s.incomplete || database.IsLockTimeout(err)
	return outlive(ctx, s.conn, s.log, slog.LevelWarn, "write the configuration", err)
}

// dropSubjectsSQL marks the rules that are no longer configured. A standby may still need them, so they are deleted later, by
// dropStandbyRulesSQL. If the configuration had replaced a manually created rule, that rule is restored.
const dropSubjectsSQL = `
WITH kept AS (SELECT unnest($1::text[]) UNION SELECT jsonb_object_keys(rules) FROM jetbox.program), back AS (
	UPDATE jetbox.subject s
	SET ordered = h.ordered, skip_dead = h.skip_dead, fair = h.fair, at_once = h.at_once, at_once_per_key = h.at_once_per_key,
		per_second = h.per_second, per_second_per_key = h.per_second_per_key, burst = h.burst, override = h.override IS TRUE, from_file = false, by_hand = NULL,
		unmerged = h.unmerged
	FROM jetbox.subject old, jetbox.strictest_rule(json_populate_record(NULL::jetbox.subject, old.by_hand)) h
	WHERE old.from_file AND old.by_hand IS NOT NULL AND old.pattern NOT IN (TABLE kept) AND s.pattern = old.pattern)
UPDATE jetbox.subject SET standby_lock = hashtext(pattern) WHERE from_file AND by_hand IS NULL AND standby_lock IS NULL AND pattern NOT IN (TABLE kept)`

// writeSubjectSQL writes the configured rule $1, merged with those of the running processes. If $2 is true, it replaces only a rule that
// another standby has added.
const writeSubjectSQL = `
INSERT INTO jetbox.subject AS s (pattern, ordered, skip_dead, fair, at_once, at_once_per_key, per_second, per_second_per_key, burst, override, from_file, standby_lock, unmerged)
SELECT pattern, ordered, skip_dead, fair, at_once, at_once_per_key, per_second, per_second_per_key, burst, override IS TRUE,
	true, CASE WHEN $2 THEN hashtext(pattern) END, unmerged
FROM jetbox.strictest_rule(jsonb_populate_record(NULL::jetbox.subject, $1::jsonb || jsonb_build_object('pattern', $1 -> 'subject')))
ON CONFLICT (pattern) DO UPDATE SET
	ordered = excluded.ordered, skip_dead = excluded.skip_dead, fair = excluded.fair, at_once = excluded.at_once, at_once_per_key = excluded.at_once_per_key,
	per_second = excluded.per_second, per_second_per_key = excluded.per_second_per_key, burst = excluded.burst, override = excluded.override,
	from_file = true, standby_lock = excluded.standby_lock, unmerged = excluded.unmerged, by_hand = CASE WHEN s.from_file THEN s.by_hand ELSE to_json(s) END
WHERE (excluded.standby_lock IS NULL OR s.standby_lock IS NOT NULL)
	AND (s.ordered, s.skip_dead, s.fair, s.at_once, s.at_once_per_key, s.per_second, s.per_second_per_key, s.burst, s.override, s.from_file, s.standby_lock, s.unmerged)
	IS DISTINCT FROM (excluded.ordered, excluded.skip_dead, excluded.fair, excluded.at_once, excluded.at_once_per_key, excluded.per_second, excluded.per_second_per_key,
		excluded.burst, excluded.override, true, excluded.standby_lock, excluded.unmerged)`

// editedSQL finds the rules that differ from what this program last wrote, and that no other program declares. An edit is kept if it was
// made after this relay first connected or before the previous leader crashed, and the relay's configuration of the rule is the same as the
// one that was last written.
const editedSQL = `
SELECT s.pattern, s.version >= @first_xid AND p.rules -> s.pattern IS NOT DISTINCT FROM @rules::jsonb -> s.pattern AS kept
FROM jetbox.subject s JOIN jetbox.program p ON p.name = @name,
	jetbox.strictest_rule(jsonb_populate_record(NULL::jetbox.subject, (p.rules -> s.pattern) || jsonb_build_object('pattern', s.pattern))) r
WHERE s.from_file AND p.rules ? s.pattern AND NOT EXISTS (SELECT FROM jetbox.program o WHERE o.name <> @name AND o.rules ? s.pattern)
	AND (s.ordered, s.skip_dead, s.fair, s.at_once, s.at_once_per_key, s.per_second, s.per_second_per_key, s.burst)
		IS DISTINCT FROM (r.ordered, r.skip_dead, r.fair, r.at_once, r.at_once_per_key, r.per_second, r.per_second_per_key, r.burst)`

// keptEdits logs the configured rules that have been changed in SQL, and returns the patterns of the rules that must not be overwritten. If
// an operator tightens a limit during an incident, resuming the relay or a failover must not undo that change.
func (s *settings) keptEdits(ctx context.Context) (kept []string, err error) {
	type edit struct {
		Pattern string
		Kept    bool
	}
	args := s.args()
	args["first_xid"] = s.firstXID
	err = s.transact(ctx, func(tx pgx.Tx) error {
		edits, err := database.Collect[edit](ctx, tx, "find the rules that were changed in SQL", editedSQL, args)
		for _, e := range edits {
			outcome := "but the configuration overwrites it"
			if e.Kept {
				kept, outcome = append(kept, e.Pattern), "and the configuration will overwrite it at the next deployment or orderly restart"
			}
			s.log.LogAttrs(ctx, slog.LevelWarn, "this rule was changed in SQL, "+outcome+": to keep the change, add it to the configuration", slog.String("rule", e.Pattern))
		}
		return err
	})
	return kept, err
}

const restoredSQL = `
SELECT 'rule' AS kind, pattern AS name FROM jetbox.subject s
WHERE from_file AND by_hand IS NOT NULL AND NOT EXISTS (SELECT FROM jetbox.program p WHERE p.rules ? s.pattern)
UNION ALL
SELECT 'schedule', name FROM jetbox.repeat r
WHERE from_file AND by_hand IS NOT NULL AND NOT EXISTS (SELECT FROM jetbox.program p WHERE p.schedules ? r.name)`

// logRestored warns about the rules and schedules that are about to revert to the definitions that were created in SQL.
func (s *settings) logRestored(ctx context.Context) error {
	return s.transact(ctx, func(tx pgx.Tx) error {
		restored, err := database.Collect[struct{ Kind, Name string }](ctx, tx, "find the replaced rules and schedules", restoredSQL)
		for _, r := range restored {
			s.log.LogAttrs(ctx, slog.LevelWarn, "this rule or schedule is no longer configured, so the version that was created in SQL applies again: "+
				"to remove it, delete it from jetbox.subject or jetbox.repeat", slog.String(r.Kind, r.Name))
		}
		return err
	})
}

// writeRules writes the configured rules, skipping any that the database rejects.
func (s *settings) writeRules(ctx context.Context) error {
	if err := s.mergeRules(ctx); err != nil {
		return err
	}
	edited, err := s.keptEdits(ctx)
	if err := cmp.Or(err, s.claim(ctx)); err != nil {
		return err
	}
	patterns, errs := []string{}, []error{s.logRestored(ctx)}
	for _, r := range slices.Concat(s.releasedRules, s.rules) {
		patterns = append(patterns, r.Pattern)
		if !slices.Contains(edited, r.Pattern) {
			errs = append(errs, s.write(ctx, "write subject "+r.Pattern, writeSubjectSQL, r, false))
		}
	}
	const what = "remove the rules that are no longer configured"
	s.hasStandbyRules = true
	return cmp.Or(append(errs, s.remove(ctx, what, dropSubjectsSQL, patterns), s.write(ctx, what, dropStandbyRulesSQL))...)
}

const (
	standbyLockSQL      = `SELECT pg_try_advisory_lock_shared(hashtext('jetbox.standby'), hashtext(name)) FROM unnest($1::text[]) AS name`
	dropStandbyRulesSQL = `SELECT jetbox.drop_standby_rules()`
	// dropCoveredRulesSQL deletes the rules that dropStandbyRulesSQL has kept, if a new rule in $1 covers them. They would override the new rule.
	dropCoveredRulesSQL = `
DELETE FROM jetbox.subject s WHERE CASE WHEN s.standby_lock IS NOT NULL AND s.pattern <> ALL ($1) AND NOT EXISTS (SELECT FROM jetbox.program p WHERE p.rules ? s.pattern)
		AND jetbox.matches(replace(s.pattern, '>', '>.>'), ARRAY (SELECT n.pattern FROM jetbox.subject n WHERE n.standby_lock IS NOT NULL AND n.pattern = ANY ($1)))
	THEN pg_try_advisory_xact_lock(hashtext('jetbox.standby'), s.standby_lock) END`
)

// addRules writes the rules that the leader does not have. Each rule stays in effect while any standby that declares it is
// connected. A new process runs its handlers before it becomes the leader, and they must not run without their rules.
func (s *settings) addRules(ctx context.Context) error {
	var errs []error
	var patterns []string
	for _, r := range s.rules {
		patterns = append(patterns, r.Pattern)
		errs = append(errs, s.write(ctx, "write subject "+r.Pattern, writeSubjectSQL, r, true))
	}
	errs = append(errs, s.write(ctx, "remove the rules that have been replaced", dropCoveredRulesSQL, patterns))
	return cmp.Or(append(errs, s.write(ctx, "wake the leader", `SELECT jetbox.announce()`))...)
}

// request asks the current leader and any future leader to keep this standby's rules and schedules, and to import the
// subjects of its subscriptions. The request lasts while the standby is connected.
func (s *settings) request(ctx context.Context) error {
	var locks []string
	for _, r := range s.rules {
		locks = append(locks, r.Pattern)
	}
	for _, r := range s.schedules {
		locks = append(locks, scheduleLock(r.Name))
	}
	errs := []error{database.Exec(ctx, s.conn, "take the advisory locks for rules and schedules", standbyLockSQL, locks)}
	for _, sub := range s.subscriptions {
		errs = append(errs, s.write(ctx, "request the events of stream "+sub.Stream, subscription.RequestSQL, sub.Stream, sub.Subjects))
	}
	return cmp.Or(errs...)
}

// dropStandbyRules deletes the rules of standbys that have stopped, such as those of an aborted deployment. patterns lists
// the current rules. To avoid queries on an idle relay, it does nothing if the last check found no standby rules and the
// patterns have not changed since.
func (s *settings) dropStandbyRules(ctx context.Context, patterns []string) error {
	if !s.hasStandbyRules && slices.Equal(patterns, s.checkedPatterns) {
		return nil
	}
	if err := s.conn.QueryRow(ctx, dropStandbyRulesSQL).Scan(&s.hasStandbyRules); err != nil {
		return fmt.Errorf("remove the rules of stopped processes: %w", err)
	}
	s.checkedPatterns = patterns
	return nil
}

// remove runs a statement that deletes what is not in kept, unless the relay has no configuration of its own.
func (s *settings) remove(ctx context.Context, what, sql string, kept []string) error {
	if s.name == fallbackProgram {
		return nil
	}
	return s.write(ctx, what, sql, kept)
}
