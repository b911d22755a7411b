package delivery

import (
	"strings"
	"time"

	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
)

// History is the state of a message as recorded in the inbox.
type History struct {
	State     State
	Attempt   int    // the number of the next attempt, from 1
	Scheduled int    // the number of the latest attempt that was scheduled as a retry, or zero
	LastError string // the error of the previous attempt, or empty if there was none
	Cursor    string // the cursor that an earlier attempt saved
	Crashes   int    // the number of crashes that have counted as attempts

	LastKind  deadletter.Kind // the kind of LastError
	Corrected *Payload        // the payload that an operator has corrected, or nil

	FailingFor  time.Duration // the time since the message first failed or was deferred
	FailureSpan time.Duration // the time from the first failure or deferral to the latest failed attempt
	DueIn       time.Duration // the time until the next attempt, if the message has arrived too early
	WasDeferred bool          // the message was deferred because its handler was busy, and no attempt has failed
	WasSnoozed  bool          // the handler has snoozed the message before
	Uncounted   bool          // the next attempt repeats an attempt that a crash has interrupted
	RetriedAt   time.Time     // when an immediate retry was requested, or zero if none has been requested since the last failure or deferral
	ResumedAt   time.Time     // when a retry was last requested for this subject and key; loaded only while a circuit breaker is open

	Deferral verdict.Deferral

	Answered      bool // a successful external answer arrived before the handler finished
	Shared        bool // another consumer of the work queue may be running the message
	HasSuccessors bool // other messages are waiting behind this message, and can run in its transaction

	BeingCancelled     bool // the message is on hold because a bulk cancellation has paused its subject
	CancellationIsOpen bool // a transaction has cancelled the message, but may still roll back

	Rule *Rule // the rule under which the message got its turn, or nil if this database does not know of a turn
}

// Rule identifies one version of a rule in jetbox.subject. The zero value stands for no rule.
type Rule struct {
	Pattern string
	Version int64
}

// State says whether a message has to run.
type State int

// The states of a message.
const (
	New        State = iota // the message has to run
	Done                    // the message has been processed or cancelled
	DeadLetter              // the message is a dead letter
	Parked                  // the message is waiting in Postgres for its turn, its retry or its answer
	NotNow                  // the message is running on another worker, or only another worker has a handler for it, or its retry is not due yet
	OnHold                  // the message's subject is paused, has no handler yet, its rule has changed, or its cancellation is open
)

// Fact is one row returned by the SQL function jetbox.inbox_state, whose comment describes the possible values of Kind.
type Fact struct {
	Kind                    string
	Attempt                 int
	Error, Cursor           string
	FailingFor, FailureSpan time.Duration
}

// ResetHistory clears the history of d before it is loaded again. If the current attempt was recorded before it
// started, ResetHistory keeps what is known about the earlier attempts. Reloading that information would give a wrong
// result, because the inbox would report the current attempt as a failed one.
func (d *Delivery) ResetHistory() {
	h := History{Attempt: 1}
	if d.Noted {
		h = History{Attempt: d.Attempt, Scheduled: d.Scheduled, LastError: d.LastError, LastKind: d.LastKind, FailingFor: d.FailingFor, FailureSpan: d.FailureSpan, WasDeferred: d.WasDeferred, RetriedAt: d.RetriedAt, Deferral: d.Deferral}
	}
	d.History = h
}

// Learn adds f to the history of d.
func (d *Delivery) Learn(f Fact) {
	switch {
	case f.Kind == "done":
		d.State = Done
	case f.Kind == "dead" && d.State == New:
		d.State = DeadLetter
	case f.Kind == "awaited" && d.State == New:
		d.State = Parked
	case f.Kind == "answered" && f.Error == "":
		d.Answered = true
	case f.Kind == "final":
		d.LastError, d.LastKind = f.Error, deadletter.Final
	case f.Kind == "crashes":
		d.Crashes = f.Attempt
	case f.Kind == "corrected":
		d.Corrected = &Payload{Body: []byte(f.Cursor), ContentType: f.Error}
	case f.Kind == "cursor":
		d.Cursor = f.Cursor
	case f.Kind == "scheduled":
		d.Scheduled = f.Attempt + 1
	case f.Kind == "retried":
		d.RetriedAt = time.Now().Add(-f.FailingFor)
	case f.Kind == "deferred":
		d.Deferral = verdict.Deferral{At: time.Now().Add(-f.FailingFor), Error: f.Error}
	case f.Kind == "snoozed":
		d.WasSnoozed = true
	case f.Kind == "cancelling":
		d.CancellationIsOpen = true
	case f.Kind == "shared":
		d.Shared = true
	case strings.HasPrefix(f.Kind, "last ") && !d.Noted:
		d.LastKind = deadletter.Kind(strings.TrimPrefix(f.Kind, "last "))
		d.Attempt, d.WasDeferred, d.LastError = f.Attempt+1, d.LastKind.IsDeferral(), f.Error
		d.FailingFor, d.FailureSpan = f.FailingFor, f.FailureSpan
		if d.LastKind.IsSuspect() {
			d.broken = max(d.broken, maxBroken-1)
		}
		if d.Uncounted = d.LastKind == deadletter.Suspected; d.Uncounted {
			d.Attempt, d.FailureSpan = f.Attempt, 0
		}
	}
}

// HasFailedBefore reports whether the message failed or was deferred before this delivery.
func (h *History) HasFailedBefore() bool { return h.WasDeferred || h.Attempt > 1 }

// HasFinalAnswer reports whether the message's last error is a final failure from jetbox.answer_failed.
func (h *History) HasFinalAnswer() bool { return h.LastKind == deadletter.Final }
