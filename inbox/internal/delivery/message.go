package delivery

import (
	"time"

	"github.com/jackc/pgx/v5/pgtype"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/job/uuidv7"
	"github.com/jetboxhq/jetbox/internal/job/wire"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
)

// Message is a message as the worker received it, from the stream or from Postgres. It never changes.
type Message struct {
	Msg     jetstream.Msg
	Meta    *jetstream.MsgMetadata
	Env     wire.Envelope
	Arrived time.Time

	Head     *Delivery // the delivery that this one was prefetched with, or nil if it was not prefetched
	Position int64     // the outbox id of a prefetched message
	IsRetry  bool      // the worker has fetched the message from Postgres for its next attempt, and NATS no longer has it
}

// Payload is the payload of a message as the application wrote it.
type Payload struct {
	Body        []byte
	ContentType string
}

// From returns a Delivery for a message that was received from a stream.
func From(msg jetstream.Msg, meta *jetstream.MsgMetadata) *Delivery {
	env := wire.Decode(msg.Headers(), PlaceOf(meta))
	env.Turn = deadletter.Text(env.Turn) // sanitized because it is passed to Postgres as text
	d := newDelivery(Message{Msg: msg, Meta: meta, Env: env}, nil)
	d.withoutRule = d.HasTurn() && msg.Headers().Get(wire.NoRuleHeader) != ""
	return d
}

func newDelivery(m Message, lineage *string) *Delivery {
	m.Arrived = time.Now()
	return &Delivery{Message: m, History: History{Attempt: 1, Lineage: lineage}}
}

// PlaceOf returns an ID for a message that was published without one. The ID is derived from the message's position in
// the stream.
func PlaceOf(meta *jetstream.MsgMetadata) string {
	return wire.PlaceID(meta.Stream, meta.Sequence.Stream, meta.Timestamp)
}

// ID returns the message's ID as a query argument.
func (d *Delivery) ID() pgtype.UUID { return pgtype.UUID{Bytes: d.Env.ID, Valid: true} }

// Subject returns the message's subject.
func (d *Delivery) Subject() string { return d.Msg.Subject() }

// Redelivered reports whether this is not the message's first delivery.
func (d *Delivery) Redelivered() bool { return d.Meta.NumDelivered > 1 }

// MayPredate reports whether the message may have been enqueued before t. It always returns true if the message's ID
// contains no timestamp, or if the timestamp is a scheduled time in the future.
func (d *Delivery) MayPredate(t time.Time) bool {
	enqueued, known := d.EnqueuedAt()
	return !known || enqueued.Before(t)
}

// EnqueuedAt returns the timestamp in the message's ID. It returns the zero time and false if there is none, or if it is in the future,
// as in the ID of a job that was moved to an earlier time, or in a hash that looks like a UUIDv7.
func (d *Delivery) EnqueuedAt() (time.Time, bool) {
	if at, known := uuidv7.Time(d.Env.ID); known && at.Before(d.Arrived.Add(time.Minute)) {
		return at, true
	}
	return time.Time{}, false
}

// DueAt returns when the message was enqueued or, if it was scheduled, when it was due. The result is zero if that is unknown.
func (d *Delivery) DueAt() time.Time {
	for _, text := range d.Env.Headers[wire.ScheduledAtHeader] {
		if at, err := time.Parse(time.RFC3339, text); err == nil {
			return at
		}
	}
	at, _ := d.EnqueuedAt()
	return at
}

// HasTurn reports whether the message has waited in Postgres for its turn.
func (d *Delivery) HasTurn() bool { return d.Env.Turn != "" }

// IsUnhandled reports whether this worker has no handler for d, and d is allowed to wait for one.
func (d *Delivery) IsUnhandled() bool {
	return d.Handler == nil && wire.CheckSubject(d.Subject()) == nil
}

// IsLarge reports whether the payload is too large for NATS. A large payload stays in Postgres, and the message carries
// only a reference to it.
func (d *Delivery) IsLarge() bool { return d.Carried().ContentType == wire.LargeType }

// Payload returns the message's payload. A large payload is available only while the handler is running.
func (d *Delivery) Payload() Payload {
	if d.Whole != nil {
		return *d.Whole
	}
	return d.Carried()
}

// Carried is like Payload, but returns only the reference to a large payload.
func (d *Delivery) Carried() Payload {
	if d.Corrected != nil {
		return *d.Corrected
	}
	return Payload{d.Msg.Data(), d.Env.ContentType}
}
