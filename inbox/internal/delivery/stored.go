package delivery

import (
	"encoding/json"
	"fmt"
	"time"

	"github.com/google/uuid"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/job/wire"
)

// Stored is a message as it is stored in Postgres. Its fields correspond to columns.
type Stored struct {
	MessageID        uuid.UUID
	Subject, Key     string
	Headers, Payload *string
	PayloadBytes     []byte
	ContentType      string
}

// Retry returns a Delivery for a job that the worker has fetched for its next attempt. turn is empty if the job waits in jetbox.postponed.
func (s *Stored) Retry(meta *jetstream.MsgMetadata, turn string, hasRule bool) (*Delivery, error) {
	d, err := s.delivery(Message{Meta: meta, IsRetry: true}, turn, nil)
	if err == nil {
		d.withoutRule, d.mayBeEarly = d.HasTurn() && !hasRule, true
	}
	return d, err
}

// OnSettled makes a fetched retry call settled when it is acknowledged, or when it is returned with a delay.
func (d *Delivery) OnSettled(settled func(isReturned bool, delay time.Duration)) {
	if k, ok := d.Msg.(*kept); ok {
		k.settled = settled
	}
}

// Behind returns a Delivery for a successor of head. The successor has no turn of its own, so it uses the turn of head. It also inherits
// head's Lineage, because a successor that is an external call usually starts without a check of its own.
func (s *Stored) Behind(head *Delivery, position int64) (*Delivery, error) {
	meta := &jetstream.MsgMetadata{Stream: head.Meta.Stream, Consumer: head.Meta.Consumer, Timestamp: head.Meta.Timestamp, NumDelivered: 1}
	return s.delivery(Message{Meta: meta, Head: head, Position: position}, head.Env.Turn, head.Lineage)
}

// delivery returns a Delivery for m, and fills in the rest of the message from the columns of s.
func (s *Stored) delivery(m Message, turn string, lineage *string) (*Delivery, error) {
	msg := &kept{subject: s.Subject, data: s.PayloadBytes}
	m.Msg, m.Env = msg, wire.Envelope{ID: s.MessageID, Turn: turn, Key: s.Key, ContentType: s.ContentType, Headers: nats.Header{}}
	d := newDelivery(m, lineage)
	if s.Payload != nil {
		msg.data = []byte(*s.Payload)
	} else if s.ContentType == "" {
		d.Env.ContentType = "application/octet-stream"
	}
	var values map[string]string
	if s.Headers != nil {
		if err := json.Unmarshal([]byte(*s.Headers), &values); err != nil {
			return nil, fmt.Errorf("decode the headers of job %s: %w", s.MessageID, err)
		}
	}
	for name, value := range values {
		d.Env.Headers[name] = []string{value}
	}
	return d, nil
}

// Local returns the first Delivery of a message that a test runs without NATS.
func Local(m *nats.Msg, consumer string) *Delivery {
	return From(&kept{subject: m.Subject, data: m.Data, headers: m.Header}, &jetstream.MsgMetadata{Consumer: consumer, NumDelivered: 1, Timestamp: time.Now()})
}

// kept is a jetstream.Msg that NATS has not delivered. It needs no acknowledgement, because its transaction records
// the outcome.
type kept struct {
	jetstream.Msg
	subject string
	data    []byte
	headers nats.Header
	settled func(isReturned bool, delay time.Duration) // may be nil
}

func (k *kept) Subject() string      { return k.subject }
func (k *kept) Data() []byte         { return k.data }
func (k *kept) Headers() nats.Header { return k.headers }

func (k *kept) Ack() error                             { return k.settle(false, 0) }
func (k *kept) NakWithDelay(delay time.Duration) error { return k.settle(true, delay) }
func (k *kept) InProgress() error                      { return nil }
func (k *kept) TermWithReason(string) error            { return k.settle(false, 0) }

func (k *kept) settle(isReturned bool, delay time.Duration) error {
	if k.settled != nil {
		k.settled(isReturned, delay)
	}
	return nil
}
