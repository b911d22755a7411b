package daemon

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/outbox"
)

// During a deployment, a process and the relay briefly have different configurations. These constants say how long a rule or
// schedule may be missing from Postgres before it is reported.
const (
	graceForCurrentRelay = checkEvery       // the leader has no configuration, or is at least as new as this process
	graceForOlderRelay   = 2 * time.Minute  // the leader may be about to be replaced
	graceAfterRemoval    = 15 * time.Minute // Postgres had the declaration, so this process may be about to be replaced
)

// Declared tracks which of a process's rules and schedules Postgres lacks. Only a relay stores them, so they have no effect
// unless a relay has the same configuration.
type Declared struct {
	definitions map[string]any // by kind and name, such as "rule jobs.order"
	started     time.Time

	leader       string
	wasStored    map[string]bool
	missingSince map[string]time.Time // reset whenever the leader changes
	overdue      []string             // the declarations whose grace period is over
}

// NewDeclared returns a tracker for the rules and schedules of cfg.
func NewDeclared(cfg outbox.RelayConfig) *Declared {
	d := &Declared{definitions: map[string]any{}, started: time.Now(), wasStored: map[string]bool{}}
	for _, r := range cfg.Subjects {
		d.definitions["rule "+r.Pattern] = r
	}
	for _, r := range cfg.Repeat {
		d.definitions["schedule "+r.Name] = map[string]string{"Cron": r.Cron, "Subject": r.Subject, "TimeZone": r.TimeZone}
	}
	return d
}

// comparison is a result of jetbox.missing_declarations. It is zero while no relay is the leader.
type comparison struct {
	missing         []string
	leader          string
	leaderIsCurrent bool
}

const compareSQL = `SELECT missing, leader, leader_is_current FROM jetbox.missing_declarations($1, $2)`

// check compares the declarations with Postgres.
func (d *Declared) check(ctx context.Context, db database.DB, log *slog.Logger) error {
	var c comparison
	err := database.Transact(ctx, db, func(tx pgx.Tx) error {
		// Processes that are started together come up in any order, hence the margin.
		return tx.QueryRow(ctx, compareSQL, d.definitions, time.Since(d.started)+checkEvery).Scan(&c.missing, &c.leader, &c.leaderIsCurrent)
	})
	if err != nil && !errors.Is(err, pgx.ErrNoRows) {
		return err
	}
	d.note(c, time.Now(), log)
	return nil
}

// note updates d.overdue, and logs it if it has changed.
func (d *Declared) note(c comparison, now time.Time, log *slog.Logger) {
	if c.leader != d.leader {
		d.leader, d.missingSince = c.leader, nil
	}
	if c.leader == "" {
		return
	}
	for name := range d.definitions {
		d.wasStored[name] = d.wasStored[name] || !slices.Contains(c.missing, name)
	}
	var overdue []string
	since := map[string]time.Time{}
	for _, name := range c.missing {
		since[name] = cmp.Or(d.missingSince[name], now)
		grace := graceForOlderRelay
		if d.wasStored[name] {
			grace = graceAfterRemoval
		} else if c.leaderIsCurrent {
			grace = graceForCurrentRelay
		}
		if now.Sub(since[name]) >= grace || slices.Contains(d.overdue, name) {
			overdue = append(overdue, name)
		}
	}
	switch {
	case slices.Equal(overdue, d.overdue):
	case len(overdue) > 0:
		log.Warn("rules or schedules of this process have no effect, because the relay has not stored them in Postgres: restart the relay with the same jetbox.yaml",
			slog.Any("missing", overdue))
	default:
		log.Info("Postgres now has all rules and schedules of this process")
	}
	d.missingSince, d.overdue = since, overdue
}

// isWaiting reports whether d should be checked again soon. Otherwise one check per heartbeat is enough.
func (d *Declared) isWaiting() bool { return d.leader == "" || len(d.missingSince) > 0 }
