package outbox

import (
	"cmp"
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
)

// A schedule that only a standby declares runs while that standby is connected and holds an advisory lock for it.
// It does not run if a program has stored another schedule for the same subject, because a deployment that renames a
// schedule would otherwise run it twice.

// scheduleLock returns the name of the advisory lock for a schedule. The space distinguishes it from the pattern of a rule.
func scheduleLock(name string) string { return "schedule " + name }

const (
	scheduledSubjectsSQL = `SELECT s.value ->> 'Subject' FROM jetbox.program p, jsonb_each(p.schedules) s`
	// obsoleteRepeatsSQL selects the configured schedules that neither a program nor a standby needs.
	obsoleteRepeatsSQL = `
SELECT r.name FROM jetbox.repeat r WHERE CASE WHEN r.from_file AND NOT EXISTS (SELECT FROM jetbox.program p WHERE p.schedules ? r.name)
	THEN r.subject IN (` + scheduledSubjectsSQL + `) OR pg_try_advisory_xact_lock(hashtext('jetbox.standby'), hashtext('schedule ' || r.name)) END`
	dropRepeatsSQL  = `SELECT jetbox.drop_repeats($1::text[] || ARRAY (SELECT name FROM jetbox.repeat EXCEPT ` + obsoleteRepeatsSQL + `))`
	retryRepeatsSQL = `UPDATE jetbox.repeat SET error = NULL WHERE error IS NOT NULL`
	writeRepeatSQL  = `
SELECT jetbox.write_repeat(@name, @cron, @subject, @payload::text::json, @time_zone, @key, @headers::json,
	CASE WHEN @queue::boolean THEN 'queue' ELSE 'skip' END, from_file => true)`
	// addRepeatSQL writes a schedule that a standby declares and the leader does not. It replaces an existing schedule only if another standby has added it.
	addRepeatSQL = writeRepeatSQL + `
WHERE coalesce((SELECT r.from_file AND NOT EXISTS (SELECT FROM jetbox.program p WHERE p.schedules ? r.name) FROM jetbox.repeat r WHERE r.name = @name),
	@subject NOT IN (` + scheduledSubjectsSQL + `))`
)

// nameIsTaken is the SQLSTATE with which checkSchedules refuses a schedule.
const nameIsTaken = "JB033"

// checkSchedules returns an error if a schedule of p would replace another subject's schedule.
func (p program) checkSchedules(ctx context.Context, tx pgx.Tx) error {
	if len(p.schedules) == 0 {
		return nil
	}
	return database.Exec(ctx, tx, "check the schedules", `SELECT jetbox.check_schedules(@name, @schedules)`, p.args())
}

// writeSchedules writes the configured schedules, skipping any that the database rejects.
func (s *settings) writeSchedules(ctx context.Context) error {
	return cmp.Or(s.writeEach(ctx, writeRepeatSQL, slices.Concat(s.releasedSchedules, s.schedules)), s.dropSchedules(ctx),
		s.write(ctx, "restart stopped schedules", retryRepeatsSQL))
}

func (s *settings) writeEach(ctx context.Context, sql string, schedules []Repeat) (err error) {
	for _, r := range schedules {
		err = cmp.Or(err, s.write(ctx, "write schedule "+r.Name, sql, pgx.StrictNamedArgs{
			"name": r.Name, "cron": r.Cron, "subject": r.Subject, "payload": cmp.Or(string(r.Payload), "{}"), "time_zone": cmp.Or(r.TimeZone, "UTC"),
			"key": database.Nullable(r.Key), "headers": r.Headers, "queue": r.Queue,
		}))
	}
	return err
}

// obsoleteSchedules returns the names of the schedules that dropSchedules would remove.
func (p program) obsoleteSchedules(ctx context.Context, conn *pgx.Conn) ([]string, error) {
	if p.name == fallbackProgram {
		return nil, nil
	}
	return database.Value[[]string](ctx, conn, "look for obsolete schedules", `SELECT ARRAY (`+obsoleteRepeatsSQL+` EXCEPT SELECT unnest($1::text[]))`, p.scheduleNames())
}

// dropObsoleteSchedules removes the schedules of standbys that have stopped.
func (s *settings) dropObsoleteSchedules(ctx context.Context) error {
	obsolete, err := s.obsoleteSchedules(ctx, s.conn)
	if len(obsolete) == 0 || s.incomplete {
		return err
	}
	return s.dropSchedules(ctx)
}

func (s *settings) dropSchedules(ctx context.Context) error {
	return s.remove(ctx, "remove the schedules that are no longer configured", dropRepeatsSQL, s.scheduleNames())
}

func (p program) scheduleNames() []string {
	names := []string{}
	for _, r := range p.schedules {
		names = append(names, r.Name)
	}
	return names
}
