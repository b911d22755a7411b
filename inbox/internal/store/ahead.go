package store

import (
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
)

// A Permit says which jobs may be checked ahead. migrations/functions/ahead.sql explains the conditions.
type Permit struct{ allowed, answersMatter bool }

// Covers reports whether d may be checked ahead.
func (p Permit) Covers(d *delivery.Delivery) bool {
	return p.allowed && (!p.answersMatter || !d.Handler.Outside || d.Handler.AnswersInTransaction)
}

// The transaction only marks the time in a sequence, which need not survive a crash.
const beginAheadSQL = `SELECT allowed, answers_matter, pg_catalog.set_config('synchronous_commit', 'off', true) FROM jetbox.begin_check_ahead()`

// Ask queues the query that sets p.
func (p *Permit) Ask(b *pgx.Batch) {
	b.Queue(beginAheadSQL).QueryRow(func(row pgx.Row) error { return row.Scan(&p.allowed, &p.answersMatter, nil) })
}

const plainTurnsSQL = `SELECT id, rule, version FROM jetbox.plain_turns($1)`

var aheadFactsSQL = withLostFacts(`jetbox.ahead_facts($1, $2, $6)`)

// LoadAhead is like Load, for copies of deliveries that will start soon, and that a Permit covers. It takes no turns, and only detects
// whether a job has a history. A job that has one, or whose start has to be recorded, gets a state other than delivery.New.
func (s Store) LoadAhead(b *pgx.Batch, copies []*delivery.Delivery) {
	l := s.newLoad(copies)
	if ds := delivery.Those(copies, (*delivery.Delivery).HasTurn); len(ds) > 0 {
		for _, d := range ds {
			l.about(d).lostTurn = true
		}
		var rule delivery.Rule
		Ask(b, ds, func(d *delivery.Delivery) { l.about(d).lostTurn, d.Rule = false, new(rule) }, []any{&rule.Pattern, &rule.Version}, plainTurnsSQL, delivery.IDs(ds))
	}
	l.calling = delivery.Those(copies, (*delivery.Delivery).RunsOutside)
	l.readFacts(b, aheadFactsSQL)
}
