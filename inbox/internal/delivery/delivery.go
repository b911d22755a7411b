// Package delivery defines a message in hand, from its arrival to its settlement, and the handler that processes it. It
// depends on neither consumers nor tables.
package delivery

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5/pgtype"
	"github.com/nats-io/nats.go/jetstream"
	"go.opentelemetry.io/otel/trace"

	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/deadletter"
	"github.com/jetboxhq/jetbox/internal/uuidv7"
	"github.com/jetboxhq/jetbox/internal/wire"
	"github.com/jetboxhq/jetbox/internal/words"
)

// Delivery is one message in hand.
type Delivery struct {
	Msg     jetstream.Msg
	Meta    *jetstream.MsgMetadata
	Env     wire.Envelope
	Day     pgtype.Date // its partition key in the inbox
	Handler *Handler    // nil: no handler has its subject
	Arrived time.Time
	Head    *Delivery  // that took it along; nil: it came from the stream itself
	Place   int64      // in the outbox, if it was taken along
	Next    *Delivery  // to which its turn has passed
	Whole   *Payload   // of a message that is too large for NATS, while its handler runs
	span    trace.Span // nil: no trace shows it

	// The inbox' latest answer.
	State     State
	Attempt   int           // of the next run, from 1
	LastError string        // of the attempt before; empty if there was none
	Log       string        // what the last run of its handler has written
	trying    time.Duration // since the first attempt has failed, when the inbox was asked
	tried     time.Duration // from the first attempt that failed to the last one
	Cursor    string        // where an earlier attempt has stopped, as its handler said
	Leads     bool          // others wait behind it, which may run in its transaction
	Shared    bool          // another consumer of the work queue may have the message in hand
	answered  bool          // an answer from outside says that the work is done, though no handler has ended yet

	Postponed   bool // it has waited in Postgres for this consumer alone: NATS has it no more
	PassedOn    bool // from the queue of batches to that of calls
	MayBeAtWork bool // another worker may run it although the broker has delivered it again
	AfterCrash  bool // a worker crashed, and may have received this message from a NATS server that has since been lost

	Noted     bool    // this attempt has been recorded in Postgres as unfinished
	waited    bool    // Postgres has a record that the handler was busy
	StoppedAt *string // the cursor that the handler saved in this run, or nil if it saved none
	broken    int     // how many consecutive transactions lost their Postgres connection while running this delivery

	// How the run ended. If Decided, there is no need for another one.
	Decided   bool
	Result    *string // JSON
	Declined  bool    // its result is a no: the message is done, and Handler.OnDeclined follows
	Failure   error
	Delay     time.Duration // until the next attempt, after a failure
	Waits     bool          // for its next turn, in Postgres
	DeadAfter int           // attempts in its dead letter
}

// State is what the inbox has of a message.
type State int

// The states of a message in the inbox.
const (
	New    State = iota
	Done         // it was processed
	Dead         // it is a dead letter
	NotYet       // its turn or its answer has not come: if it has to run, it comes again
	AtWork       // another worker runs it
)

// AskAgain is how long a message stays away that another worker runs.
const AskAgain = time.Second

// From returns the delivery of a message that a stream has sent.
func From(msg jetstream.Msg, meta *jetstream.MsgMetadata) *Delivery {
	d := &Delivery{Msg: msg, Meta: meta, Env: wire.Decode(msg.Headers(), PlaceOf(meta)), Attempt: 1, Arrived: time.Now()}
	d.Env.Turn = deadletter.Text(d.Env.Turn) // Postgres gets it
	d.Day = DayOf(d.Env.ID)
	return d
}

// PlaceOf returns the ID of a message that has none of its own: it follows from its place in the stream.
func PlaceOf(meta *jetstream.MsgMetadata) string {
	return wire.PlaceID(meta.Stream, meta.Sequence.Stream, meta.Timestamp)
}

// DayOf returns the partition key of the inbox: the UTC day that a UUIDv7 carries, -infinity for any other ID.
func DayOf(id uuid.UUID) pgtype.Date {
	at, ok := uuidv7.Time(id)
	if !ok {
		return pgtype.Date{InfinityModifier: pgtype.NegativeInfinity, Valid: true}
	}
	return pgtype.Date{Time: at.Truncate(24 * time.Hour), Valid: true}
}

// The records of attempts in jetbox.failed_attempt that are none of a handler's own errors.
const (
	// Unfinished is the error of an attempt that has begun and not ended.
	Unfinished = "the worker died, or lost Postgres, during this attempt"
	// WhileBusy stands for the attempt in the record of a message whose handler is busy. It counts as none.
	WhileBusy = 0
	// final begins the error of an attempt after which there is no other one: its answer said so.
	final = "the answer is final: "
)

// Reset removes the inbox' latest answer.
func (d *Delivery) Reset() {
	if d.State, d.Shared, d.Leads, d.answered, d.Cursor = New, false, false, false, ""; !d.Noted {
		d.Attempt = 1
	}
}

// Learn stores an answer of the inbox: the state of the message there, how its latest attempt has failed, how long ago the
// first one did, and how long that was before the latest one.
func (d *Delivery) Learn(state string, attempt int, lastError string, trying, tried time.Duration) {
	switch {
	case state == "done":
		d.State = Done
	case state == "dead" && d.State == New:
		d.State = Dead
	case state == "awaited" && d.State == New:
		d.State = NotYet
	case state == "answered" && lastError == "":
		d.answered = true
	case state == "answered" && strings.HasPrefix(lastError, final):
		d.LastError = lastError
	case state == "cursor":
		d.Cursor = lastError
	case state == "shared":
		d.Shared = true
	case state == "tried" && !d.Noted:
		d.Attempt, d.waited, d.LastError = attempt+1, attempt == WhileBusy, lastError
		d.trying, d.tried = trying, tried
		if strings.HasPrefix(lastError, Unfinished) {
			d.broken = max(d.broken, maxBroken-1)
		}
	}
}

// Refuse decides that d becomes a dead letter without another attempt.
func (d *Delivery) Refuse(why error) { d.Decide(nil, verdict.Refuse(why)) }

// Decide sets how d ended before there is a transaction to put it on record.
func (d *Delivery) Decide(result *string, failure error) {
	d.Decided, d.Result, d.Failure = true, result, failure
}

// DecideBefore decides how d ends if it may not run now: it has no attempt left, or its handler takes no messages.
func (d *Delivery) DecideBefore() {
	switch {
	case d.answered && d.AnswersLater() && (d.Handler.Outside && (d.MetFailure() || d.Redelivered()) || d.HadLast()):
		d.Decide(nil, nil) // an earlier attempt has begun the work
	case strings.HasPrefix(d.LastError, final):
		d.Refuse(errors.New(verdict.Line(d.LastError, MaxReason)))
	case d.HadLast():
		d.Refuse(fmt.Errorf("%d attempts failed, the last one with: %s", d.Attempt-1, verdict.Line(d.LastError, MaxReason)))
	default:
		if why := d.Handler.Stops(d); why != nil {
			d.Decide(nil, why)
		}
	}
}

// MustRunAlone reports whether d needs a transaction of its own.
func (d *Delivery) MustRunAlone() bool {
	return !d.Decided && (d.Handler.Outside || d.IsLarge() || d.IsSuspect() || d.Unaccounted())
}

// RunsOutside reports whether the handler of d still has to be called, outside of a transaction.
func (d *Delivery) RunsOutside() bool { return !d.Decided && d.State == New && d.Handler.Outside }

// maxBroken is how many transactions in a row have lost Postgres while they ran a message when the message is to blame.
const maxBroken = 3

// CountBroken notes that Postgres was lost while a transaction ran d.
func (d *Delivery) CountBroken() { d.broken++ }

// BreaksPostgres reports whether d is to blame for the transactions that have lost Postgres.
func (d *Delivery) BreaksPostgres() bool { return d.broken >= maxBroken }

// IsSuspect reports whether d is to blame if its next run does not end.
func (d *Delivery) IsSuspect() bool { return d.broken >= maxBroken-1 }

// Unaccounted reports whether an earlier delivery of d has no attempt on record: a worker may have died of it. A message
// that waits for its turns is republished for each attempt, so its NATS delivery count restarts at 1. The count also
// restarts after the loss of an embedded server.
func (d *Delivery) Unaccounted() bool {
	return d.Meta.NumDelivered > uint64(d.Attempt) || d.HasTurn() && d.Redelivered() || d.AfterCrash
}

// MetFailure reports whether d has waited for its busy handler, or failed, before this run.
func (d *Delivery) MetFailure() bool { return d.waited || d.Attempt > 1 }

// OnRecord reports whether jetbox.failed_attempt may have rows of d.
func (d *Delivery) OnRecord() bool {
	return d.MetFailure() || d.Noted || d.Failure != nil
}

// IsBusy reports whether d has not failed, and comes again all the same.
func (d *Delivery) IsBusy() bool { return verdict.Is[*verdict.BusyError](d.Failure) }

// IsRefused reports whether d is a dead letter without an attempt.
func (d *Delivery) IsRefused() bool { return verdict.Is[verdict.Refusal](d.Failure) }

// HadLast reports whether d had its last attempt before this run.
func (d *Delivery) HadLast() bool {
	return d.Attempt > d.Handler.Limits.MaxAttempts || d.Handler.givesUpAfter(d.tried)
}

// IsLast reports whether d is a dead letter now that it has failed.
func (d *Delivery) IsLast() bool {
	return d.isPermanent() || !d.IsBusy() && (d.Attempt >= d.Handler.Limits.MaxAttempts || d.Handler.givesUpAfter(d.trying))
}

// Blame returns the error with which d has failed, as a BusyError if not d is to blame, but its handler.
func (d *Delivery) Blame(err error) error {
	if d.Handler.givesUpAfter(d.trying) {
		return err
	}
	return d.Handler.Judge.Blame(d.Attempt, err)
}

// DelayAfter returns how long d waits for its next attempt after this one has failed with err. The last one begins when the
// time has passed after which its handler gives up.
func (d *Delivery) DelayAfter(err error) time.Duration {
	delay := d.Handler.Judge.RetryDelay(d.Attempt, err)
	if left := d.Handler.Limits.GiveUpAfter - d.trying; left > 0 && (d.trying > 0 || !verdict.Is[*verdict.BusyError](err)) {
		return min(delay, left)
	}
	return delay
}

func (d *Delivery) isPermanent() bool {
	return verdict.Is[*verdict.PermanentError](d.Failure) || d.IsRefused()
}

// MaxReason bounds a dead letter's reason; its errors say more.
const MaxReason = 1000

// Reason returns why d is a dead letter.
func (d *Delivery) Reason() error {
	if d.isPermanent() {
		return d.Failure
	}
	if most := d.Handler.Limits.MaxAttempts; d.Attempt >= most {
		return fmt.Errorf("attempt %d of %d failed: %w", d.Attempt, most, d.Failure)
	}
	return fmt.Errorf("attempt %d failed, %s after the first one: %w", d.Attempt, words.Span(d.trying), d.Failure)
}

// ID returns the message's ID, for Postgres.
func (d *Delivery) ID() pgtype.UUID { return pgtype.UUID{Bytes: d.Env.ID, Valid: true} }

// Subject returns the message's subject.
func (d *Delivery) Subject() string { return d.Msg.Subject() }

// Redelivered reports whether this is not the message's first delivery.
func (d *Delivery) Redelivered() bool { return d.Meta.NumDelivered > 1 }

// MayPredate reports whether the message may have been enqueued before t. That is true of every ID that contains no time.
func (d *Delivery) MayPredate(t time.Time) bool {
	enqueued, known := uuidv7.Time(d.Env.ID)
	return !known || enqueued.Before(t)
}

// HasTurn reports whether the message has waited in Postgres for its turn.
func (d *Delivery) HasTurn() bool { return d.Env.Turn != "" }

// AsReceived returns a copy of d with the payload that NATS has delivered: a large one is a reference, and stays where it
// is.
func (d *Delivery) AsReceived() *Delivery {
	plain := *d
	plain.Whole = nil
	return &plain
}

// AnswersLater reports whether d is done only when its answer has come from outside.
func (d *Delivery) AnswersLater() bool { return d.Handler != nil && d.Handler.Limits.AnswerWithin > 0 }

// Attrs returns what log lines about d have, with err.
func (d *Delivery) Attrs(err error) []slog.Attr {
	return []slog.Attr{
		slog.String("message_id", d.Env.ID.String()), slog.String("subject", d.Subject()),
		slog.Uint64("stream_seq", d.Meta.Sequence.Stream), slog.Uint64("delivery", d.Meta.NumDelivered),
		slog.Int("attempt", d.Attempt), slog.Any("error", err),
	}
}
