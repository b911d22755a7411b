package store

import (
	"slices"
	"time"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/job/wildcard"
	"github.com/jetboxhq/jetbox/internal/job/wire"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
)

// decide sets the state of d, which says whether its job may start. The reasons for not starting a job are in the switch and in needsPolling,
// and the first reason that applies wins. [delivery.State] describes what happens to the message in each state. A message that is too old for
// the inbox is refused first, so that it becomes a dead letter unless one of these reasons applies.
func (l *load) decide(d *delivery.Delivery, f *findings) {
	if f.IsForgotten && d.Handler != nil {
		d.Refuse(verdict.ErrForgotten)
	}
	dueIn, isEarly := f.retryDueIn(d)
	switch {
	case f.isTwin(d):
		d.State, d.FirstSubject = delivery.Twin, f.FirstSubject
	case f.IsDone:
		d.State = delivery.Done
	case f.IsDead:
		d.State = delivery.DeadLetter
	case f.IsLost:
		d.State = delivery.Unknown
	case f.AwaitsAnswer, f.lostTurn, f.IsReplaced && !d.Finished, f.IsPostponed && isFromStream(d):
		d.State = delivery.Parked
	case f.IsRunning, f.IsClaimed, f.handledElsewhere, isEarly:
		d.State, d.DueIn = delivery.NotNow, dueIn
	case f.awaitsHandler, d.MustWait():
		d.State = delivery.OnHold
	case l.Worker == nil, needsOnlyRecording(d):
		d.State = delivery.New // the remaining reasons only keep a worker from calling the handler
	case l.isPaused(d, true):
		d.State, d.BeingCancelled = delivery.OnHold, true
	case l.isPaused(d, false), !d.Finished && (f.needsPolling() || l.needsTurn(d)):
		d.State = delivery.OnHold
	default:
		d.State = delivery.New
	}
	d.NeedsPolling = d.State == delivery.OnHold && !d.BeingCancelled && f.needsPolling()
}

// isTwin reports whether the ID of d belongs to a job with another subject. A call that has just succeeded takes the ID over from a job
// that has only failed, which then becomes the twin.
func (f *facts) isTwin(d *delivery.Delivery) bool {
	takesOver := d.Finished && d.Failure == nil && !f.IsDone && !f.IsDead && !f.AwaitsAnswer && !f.IsAnswered
	return f.FirstSubject != "" && f.FirstSubject != deadletter.Text(d.Subject()) && !takesOver
}

// needsPolling reports whether the message must be put on hold for a reason that jetbox.parking does not know about. Nothing wakes
// the message when such a hold ends, so the message is checked again after a few seconds.
func (f *facts) needsPolling() bool { return f.CancellationIsOpen }

// needsOnlyRecording reports whether d is a finished call, or an answered job whose handler need not run.
func needsOnlyRecording(d *delivery.Delivery) bool {
	return d.Finished && !d.IsUnhandled() || d.EndsWithAnswer() || d.Answered && d.Handler != nil && d.Handler.Outside
}

// isFromStream reports whether d's message came straight from the stream, without being released by Postgres. If Postgres has released a
// message, its next attempt is known to be due.
func isFromStream(d *delivery.Delivery) bool { return !d.HasTurn() && !d.IsRetry }

// retryDueIn reports whether d has arrived before its next attempt is due, and how long it has to wait in NATS. A long delay does not
// apply to a redelivery, which has already waited in NATS, even if the clock was set back.
func (f *facts) retryDueIn(d *delivery.Delivery) (delay time.Duration, isEarly bool) {
	for _, left := range f.RetriesDueIn {
		if isFromStream(d) && (left <= delivery.LongDelay || !d.Redelivered()) {
			delay, isEarly = min(left, verdict.MaxRetryDelay), true
		}
	}
	return delay, isEarly
}

// isPaused reports whether d has been paused by a bulk cancellation or, if byCancellation is false, by an operator.
// migrations/functions/subject_pauses.sql explains how pauses are enforced.
func (l *load) isPaused(d *delivery.Delivery, byCancellation bool) bool {
	return slices.ContainsFunc(l.general, func(f *facts) bool {
		return f.PausePattern != "" && f.PauseIsCancellation == byCancellation &&
			(f.PauseKey == "" || f.PauseKey == d.Env.Key) && wildcard.Covers(f.PausePattern, d.Subject())
	})
}

// needsTurn reports whether d must wait for a turn, because the rule of its subject is not the one under which it was published.
// migrations/functions/rules.sql explains how rules are enforced.
func (l *load) needsTurn(d *delivery.Delivery) bool {
	var rule delivery.Rule
	var workQueues []string
	if i := slices.IndexFunc(l.general, func(f *facts) bool { return f.RulePattern != "" && wildcard.Covers(f.RulePattern, d.Subject()) }); i >= 0 {
		f := l.general[i]
		rule, workQueues = delivery.Rule{Pattern: f.RulePattern, Version: f.RuleVersion}, f.WorkQueues
	}
	switch {
	case d.Head != nil, d.IsRetry && !d.HasTurn():
		return false
	case d.HasTurn():
		return d.Rule != nil && *d.Rule != rule
	}
	// Rules do not apply to the messages of other publishers, which the outbox may refuse.
	return slices.Contains(workQueues, l.Worker.Stream) && d.Msg.Headers().Get(wire.MessageIDHeader) != ""
}
