package store

import (
	"slices"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/job/wire"
)

// Load queues the queries for the History of each delivery: its inbox state, whether it has to wait, whether it still has its turn,
// and whether successors are waiting. The histories are complete once b's results have been read.
func (s Store) Load(b *pgx.Batch, ds []*delivery.Delivery) {
	l := s.newLoad(ds)
	l.takeTurns(b)
	l.dropEarlierTurns(b)
	l.findHandlers(b)
	l.calling = delivery.Those(ds, (*delivery.Delivery).RunsOutside)
	l.read(b, delivery.Those(ds, func(d *delivery.Delivery) bool { return d.MayBeEarly }))
}

// Peek is like Load, but does not take any turns. It is for messages that are prefetched from Postgres and so have no turn of their own,
// and for messages that are not about to start.
func (s Store) Peek(b *pgx.Batch, ds []*delivery.Delivery) { s.newLoad(ds).read(b, nil) }

// LoadAhead is like Load, but takes copies of deliveries that have no turn and whose external calls will start soon.
func (s Store) LoadAhead(b *pgx.Batch, copies []*delivery.Delivery) {
	l := s.newLoad(copies)
	l.calling = copies
	l.read(b, copies)
}

// IsPlain reports whether the statements that Load needs for ds are independent of the transaction's settings.
func IsPlain(ds []*delivery.Delivery) bool {
	return !slices.ContainsFunc(ds, func(d *delivery.Delivery) bool { return d.HasTurn() || d.Handler == nil })
}

// load collects the results of the queries of one Load.
type load struct {
	Store
	ds      []*delivery.Delivery
	calling []*delivery.Delivery // the deliveries whose external call is about to start, and which therefore get a Lineage
	// waits holds the state of each delivery that must not start. A state that is recorded in the inbox takes precedence.
	waits  map[*delivery.Delivery]delivery.State
	checks []startCheck
}

func (s Store) newLoad(ds []*delivery.Delivery) *load {
	for _, d := range ds {
		d.ResetHistory()
	}
	return &load{Store: s, ds: ds, waits: map[*delivery.Delivery]delivery.State{}}
}

const (
	takeTurnsSQL = `SELECT id, may, rule, version FROM jetbox.take_turns($1, $2, $3, $4, $5)`
	leadsSQL     = `SELECT * FROM jetbox.leads($1)`
)

func (l *load) takeTurns(b *pgx.Batch) {
	ds := delivery.Those(l.ds, (*delivery.Delivery).HasTurn)
	if len(ds) == 0 {
		return
	}
	var may bool
	var rule pgtype.Text
	var version pgtype.Int8
	take := func(d *delivery.Delivery) {
		if !may { // a Postgres failover has undone the turn, or this delivery is a late duplicate
			l.waits[d] = delivery.Parked
		}
		if rule.Valid {
			d.Rule = &delivery.Rule{Pattern: rule.String, Version: version.Int64}
		}
	}
	turns := delivery.Column(ds, func(d *delivery.Delivery) string { return d.Env.Turn })
	endsLater := slices.ContainsFunc(ds, func(d *delivery.Delivery) bool { return d.Handler == nil || d.Handler.Outside || d.AnswersLater() })
	finished := delivery.Those(ds, func(d *delivery.Delivery) bool {
		return d.Finished && !d.IsRefused() && d.Handler != nil && d.Handler.Outside
	})
	unhandled := delivery.Those(ds, (*delivery.Delivery).IsUnhandled)
	Ask(b, ds, take, []any{&may, &rule, &version}, takeTurnsSQL, delivery.IDs(ds), turns, !endsLater, delivery.IDs(finished), delivery.IDs(unhandled))
	if ds = delivery.Those(ds, (*delivery.Delivery).MayPrefetch); len(ds) > 0 {
		Ask(b, ds, func(d *delivery.Delivery) { d.HasSuccessors = true }, nil, leadsSQL, delivery.IDs(ds))
	}
}

const earlierTurnsSQL = `SELECT * FROM jetbox.earlier_turns($1, $2)`

// dropEarlierTurns marks a redelivered copy of a message as parked if the message has since been given a new turn, and so has a
// newer copy. After a failover, NATS keeps redelivering the old copy while another worker is still running the message. If that
// attempt fails, only the newer copy may start the next attempt.
func (l *load) dropEarlierTurns(b *pgx.Batch) {
	row := func(d *delivery.Delivery) int64 { return wire.OutboxRow(d.Msg.Headers()) }
	ds := delivery.Those(l.ds, func(d *delivery.Delivery) bool {
		return d.HasTurn() && d.Redelivered() && d.Head == nil && !d.Finished && !d.Noted && row(d) > 0
	})
	if len(ds) > 0 {
		Ask(b, ds, func(d *delivery.Delivery) { l.waits[d] = delivery.Parked }, nil, earlierTurnsSQL, delivery.IDs(ds), delivery.Column(ds, row))
	}
}

const loadSQL = `
SELECT id, kind, attempt, error, cursor, failing_for, failure_span, pattern, key, version, work_queues FROM jetbox.load_messages($1, $2, NULL, $3, $4, NULL, NULL)`

// loadCallsSQL is loadSQL for external calls that are about to start. It first claims the calls in $5, and also reads the database's
// lineage. The condition on $5 is a subquery, because Postgres would otherwise plan the statement again for every execution.
const loadCallsSQL = `
SELECT id, 'running', 0, '', '', interval '0', interval '0', '', '', 0::bigint, NULL::text[]
FROM (SELECT * FROM jetbox.open_answers($5) UNION ALL SELECT * FROM jetbox.claim_retries($1, $5, $6)) AS taken (id) WHERE (SELECT $5 <> '{}')
UNION ALL` + loadSQL + `
UNION ALL SELECT NULL, 'lineage', 0, '', '', '0', '0', '', lineage, 0, NULL FROM jetbox.answer_lineage() AS lineage WHERE lineage IS NOT NULL`

// read queues the last query of a Load, and then decides the state of each delivery. early lists the deliveries that may have arrived
// too early, as they do after a NATS failover or when their consumer has been replaced.
func (l *load) read(b *pgx.Batch, early []*delivery.Delivery) {
	l.findRetryRequests(b)
	sql, args := loadSQL, []any{l.Consumer, delivery.IDs(l.ds), delivery.IDs(early), longRetry}
	if len(l.calling) > 0 {
		claims := delivery.Those(l.calling, needsClaim)
		sql, args = loadCallsSQL, append(args, delivery.IDs(claims), copies(claims))
	}
	b.Queue(sql, args...).Query(func(rows pgx.Rows) error {
		byID := make(map[uuid.UUID]*delivery.Delivery, len(l.ds))
		for _, d := range l.ds {
			byID[d.Env.ID] = d
		}
		var id pgtype.UUID
		var f delivery.Fact
		var c startCheck
		var lineage *string
		columns := []any{&id, &f.Kind, &f.Attempt, &f.Error, &f.Cursor, &f.FailingFor, &f.FailureSpan, &c.Pattern, &c.Key, &c.Version, &c.WorkQueues}
		_, err := pgx.ForEachRow(rows, columns, func() error {
			switch {
			case id.Valid:
				l.learn(byID[id.Bytes], f)
			case f.Kind == "lineage":
				lineage = new(c.Key)
			default:
				c.Kind = f.Kind
				l.checks = append(l.checks, c)
			}
			return nil
		})
		for _, d := range l.calling {
			d.Lineage = lineage
		}
		for _, d := range l.ds {
			if d.State == delivery.New {
				d.State = l.stateOf(d)
			}
		}
		return err
	})
}

// learn applies a row of jetbox.load_messages to d.
func (l *load) learn(d *delivery.Delivery, f delivery.Fact) {
	fromStream := !d.HasTurn() && !d.Postponed // otherwise Postgres has released the message, so it is due
	switch {
	case f.Kind == "forgotten" && d.Handler != nil:
		d.Refuse(verdict.ErrForgotten)
	case f.Kind == "postponed" && fromStream:
		l.waits[d] = delivery.Parked
	case f.Kind == "running", f.Kind == "delayed" && fromStream,
		f.Kind == "later" && fromStream && !d.Redelivered(): // a redelivery has already waited in NATS, even if the clock was set back
		if l.waits[d] != delivery.Parked {
			l.waits[d], d.DueIn = delivery.NotNow, min(f.FailingFor, veryLongRetry)
		}
	default:
		d.Learn(f)
	}
}

// stateOf returns the state of a delivery that has not ended. A finished call, or an answered job whose handler need not run, is
// recorded even during a pause.
func (l *load) stateOf(d *delivery.Delivery) delivery.State {
	if state, waits := l.waits[d]; waits {
		return state
	}
	switch {
	case d.MustWait:
		return delivery.OnHold
	case l.Worker == nil, d.Finished && !d.IsUnhandled(), d.EndsWithAnswer(), d.Answered && d.Handler != nil && d.Handler.Outside:
	case isPaused(l.checks, "cancellation", d):
		d.BeingCancelled = true
		return delivery.OnHold
	case d.CancellationIsOpen && !d.Finished, isPaused(l.checks, "pause", d), !d.Finished && l.needsTurn(l.checks, d):
		return delivery.OnHold
	}
	return delivery.New
}
