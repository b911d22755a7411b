package operator

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/admin/audit"
	"github.com/jetboxhq/jetbox/internal/database"
)

// Repeating is a cron schedule with its current state.
type Repeating struct {
	Name     string  `json:"name"`
	Cron     string  `json:"cron"`
	TimeZone string  `json:"time_zone"`
	Subject  string  `json:"subject"`
	Key      *string `json:"key,omitempty"`
	Overlap  string  `json:"overlap"`
	Paused   bool    `json:"paused"`
	FromFile bool    `json:"from_file"`

	NextAt    *time.Time `json:"next_at"` // nil if the schedule is paused or has an Error, or if the relay has not computed the time yet
	Error     *string    `json:"error,omitempty"`
	LastAt    *time.Time `json:"last_at"` // when the last run was due
	LastID    *uuid.UUID `json:"last_id,omitempty"`
	SkippedAt *time.Time `json:"skipped_at,omitempty"` // the time of the latest run that was skipped because an earlier run had not finished
}

// Late reports whether the most recent run was skipped because an earlier run had not finished.
func (r Repeating) Late() bool {
	return r.SkippedAt != nil && r.LastAt != nil && r.SkippedAt.After(*r.LastAt)
}

// State returns a short description of the schedule's state.
func (r Repeating) State() string {
	switch {
	case r.Paused:
		return "paused"
	case r.Error != nil:
		return "stopped: " + *r.Error
	case r.Late():
		return "the run due at " + r.LastAt.UTC().Format(time.RFC3339) + " has not finished, so later runs are being skipped"
	}
	return "on"
}

const listRepeatingSQL = `
SELECT name, cron, time_zone, subject, key, overlap, paused, from_file, CASE WHEN NOT paused THEN next_at END AS next_at, error,
	last_at, CASE WHEN last_at IS NOT NULL THEN message_id END AS last_id, skipped_at
FROM jetbox.repeat WHERE $1 IN ('', subject) ORDER BY name LIMIT $2`

// ListRepeating returns up to limit schedules for subject, sorted by name. An empty subject selects all schedules.
func ListRepeating(ctx context.Context, db *pgx.Conn, subject string, limit int) ([]Repeating, error) {
	return database.Collect[Repeating](ctx, db, "operator: list schedules", listRepeatingSQL, subject, limit)
}

const runNowSQL = `SELECT id FROM jetbox.run_now($1) AS id WHERE id IS NOT NULL`

// RunSchedule enqueues a schedule's message immediately, even if the schedule is paused, and returns the message's ID.
func RunSchedule(ctx context.Context, db database.DB, actor, name string) (id uuid.UUID, err error) {
	err = changeSchedule(ctx, db, audit.Entry{Actor: actor, Action: audit.RunNow, MessageID: &id}, name, func(tx pgx.Tx) error {
		return tx.QueryRow(ctx, runNowSQL, name).Scan(&id)
	})
	return id, err
}

// pauseRepeatSQL pauses or resumes a schedule. It resets the column "since", so that the runs that fell in a pause are
// skipped.
const pauseRepeatSQL = `
UPDATE jetbox.repeat SET paused = $2, error = CASE WHEN $2 THEN error END,
	next_at = CASE WHEN paused = $2 THEN next_at END,
	since = CASE WHEN paused = $2 AND error IS NULL THEN since ELSE clock_timestamp() END
WHERE name = $1 RETURNING name`

// PauseSchedule pauses a schedule. Runs that fall in the pause are skipped.
func PauseSchedule(ctx context.Context, db database.DB, actor, name string) error {
	return setPaused(ctx, db, audit.Entry{Actor: actor, Action: audit.Pause}, name, true)
}

// ResumeSchedule resumes a schedule that was paused or was stopped by an error. The schedule next runs at its next regular
// time.
func ResumeSchedule(ctx context.Context, db database.DB, actor, name string) error {
	return setPaused(ctx, db, audit.Entry{Actor: actor, Action: audit.Resume}, name, false)
}

func setPaused(ctx context.Context, db database.DB, did audit.Entry, name string, paused bool) error {
	return changeSchedule(ctx, db, did, name, func(tx pgx.Tx) error {
		return tx.QueryRow(ctx, pauseRepeatSQL, name, paused).Scan(nil)
	})
}

const cancelRepeatSQL = `DELETE FROM jetbox.repeat WHERE name = $1 RETURNING from_file`

// CancelSchedule removes a schedule. Messages that the schedule has already enqueued are not cancelled.
func CancelSchedule(ctx context.Context, db database.DB, actor, name string) error {
	return changeSchedule(ctx, db, audit.Entry{Actor: actor, Action: audit.Cancel}, name, func(tx pgx.Tx) error {
		var fromFile bool
		err := tx.QueryRow(ctx, cancelRepeatSQL, name).Scan(&fromFile)
		if fromFile {
			return ErrFromFile
		}
		return err
	})
}

// changeSchedule calls change and writes the audit entry in one transaction. If change returns pgx.ErrNoRows, the schedule
// does not exist, and the returned error wraps ErrNoRepeat.
func changeSchedule(ctx context.Context, db database.DB, did audit.Entry, name string, change func(pgx.Tx) error) error {
	did.Details = audit.Details(map[string]any{"schedule": name})
	err := audit.Do(ctx, db, did, change)
	if errors.Is(err, pgx.ErrNoRows) {
		err = ErrNoRepeat
	}
	if err != nil {
		return fmt.Errorf("schedule %s: %w", name, err)
	}
	return nil
}
