package store

import (
	"slices"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/internal/job/wildcard"
	"github.com/jetboxhq/jetbox/internal/job/wire"
)

// startCheck is a row of the view jetbox.start_check: a paused subject, or a rule. migrations/functions/subject_pauses.sql and
// rules.sql explain how they are enforced.
type startCheck struct {
	Kind, Pattern, Key string
	Version            int64
	WorkQueues         []string
}

// isPaused reports whether a pause of the given kind applies to d.
func isPaused(checks []startCheck, kind string, d *delivery.Delivery) bool {
	return slices.ContainsFunc(checks, func(c startCheck) bool {
		return c.Kind == kind && (c.Key == "" || c.Key == d.Env.Key) && wildcard.Covers(c.Pattern, d.Subject())
	})
}

// needsTurn reports whether d must wait for a turn, because the rule of its subject is not the one under which it was published.
func (s Store) needsTurn(checks []startCheck, d *delivery.Delivery) bool {
	var rule startCheck
	if i := slices.IndexFunc(checks, func(c startCheck) bool { return c.Kind == "rule" && wildcard.Covers(c.Pattern, d.Subject()) }); i >= 0 {
		rule = checks[i]
	}
	switch {
	case d.Head != nil, d.Postponed:
		return false
	case d.HasTurn():
		return d.Rule != nil && *d.Rule != delivery.Rule{Pattern: rule.Pattern, Version: rule.Version}
	}
	// Rules do not apply to the messages of other publishers, which the outbox may refuse.
	return slices.Contains(rule.WorkQueues, s.Worker.Stream) && d.Msg.Headers().Get(wire.MessageIDHeader) != ""
}

const parkSQL = `SELECT jetbox.park($1, $2)`

// Park moves deliveries to Postgres until their pause ends, they have a handler, or their rule gives them a turn. Once b's results have been read, parked contains the
// deliveries that were moved. The caller must ask NATS to redeliver the rest.
func (s Store) Park(b *pgx.Batch, ds []*delivery.Delivery, parked map[*delivery.Delivery]bool) {
	if len(ds) > 0 {
		s.noteUnhandled(b, delivery.Those(ds, func(d *delivery.Delivery) bool { return d.State == delivery.OnHold }))
		s.schedule(b, ds, 0, parked)
		b.Queue(parkSQL, delivery.IDs(delivery.Those(ds, func(d *delivery.Delivery) bool { return !d.StandsAside() })), s.Consumer)
	}
}

// ReturnPostponed undoes TakePostponed: the messages become due again, unless they have been paused since.
func (s Store) ReturnPostponed(b *pgx.Batch, ds []*delivery.Delivery) {
	b.Queue(parkSQL, delivery.IDs(ds), s.Consumer)
}

// YieldTurns stops the turns of the messages in ids from counting toward their limits. These messages need new turns before they start.
func (s Store) YieldTurns(b *pgx.Batch, ids []uuid.UUID) {
	if len(ids) > 0 {
		b.Queue(`SELECT jetbox.yield_turns($1::text[]::uuid[])`, uuid.UUIDs(ids).Strings())
	}
}
