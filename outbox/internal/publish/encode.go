package publish

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/deadletter"
	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/outbox/internal/records"
	"github.com/jetboxhq/jetbox/outbox/internal/turns"
)

// Encode turns the rows of b into messages, while the batch before is published. Some have to wait for their turn or
// their stream. An error means that the broker does not say whether it would keep a message.
func (p *Publisher) Encode(b *records.Batch) error {
	b.Msgs, b.From = make([]*nats.Msg, 0, len(b.Rows)), make([]*records.Row, 0, len(b.Rows))
	for i := range b.Rows {
		r := &b.Rows[i]
		headers, err := r.Check()
		var m *nats.Msg
		if err == nil {
			address := streams.Address(p.stream, r.Subject)
			if address == "" && p.putOff(b, r) || p.hold(b, r) {
				continue
			}
			taken, unknown := p.cfg.Interest.Takes(r.Subject)
			if unknown != nil {
				return unknown
			}
			m = r.Message(p.cfg.Generation, headers)
			if m.Subject = address; address == "" { // putOff may have reloaded the stream's subjects
				m.Subject = streams.Address(p.stream, r.Subject)
			}
			if err := p.checkLimit(m); err != nil {
				return err
			}
			err = p.check(m, taken)
		}
		if err != nil {
			reject(b, r, err)
			continue
		}
		b.Msgs, b.From = append(b.Msgs, m), append(b.From, r)
	}
	return nil
}

var errUntaken = errors.New("no declared stream takes this subject: declare one in jetbox.yaml")

// check returns why the stream cannot take m, whose subject is empty if the stream does not carry it.
func (p *Publisher) check(m *nats.Msg, taken bool) error {
	switch {
	case int64(m.Size()) > p.cfg.MaxPayload:
		return fmt.Errorf("body and headers exceed the server's max_payload of %d bytes", p.cfg.MaxPayload)
	case m.Subject == "":
		return errUntaken
	case !taken:
		return fmt.Errorf("stream %s keeps messages only for consumers, and none takes this subject: start its worker, then redrive", p.cfg.Stream.Config.Name)
	}
	return nil
}

// hold says whether r has to wait for its turn. If so, r is among those that the ledger moves to jetbox.waiting.
func (p *Publisher) hold(b *records.Batch, r *records.Row) bool {
	if r.Turn != "" {
		return false
	}
	if rules := p.cfg.Lease.Rules.Load(); rules != nil {
		r.Rule = turns.RuleFor(*rules, r.Subject)
	}
	if r.Rule == "" && r.UniqueKey == "" {
		return false
	}
	if b.Held == nil {
		b.Held = make([]records.Row, 0, len(b.Rows)) // the others probably wait, too
	}
	b.Held = append(b.Held, *r) // a copy, as batches are joined and sorted
	return true
}

// lookAgainAfter is less than the time for which a message is put off.
const lookAgainAfter = 30 * time.Second

// putOff says whether r, whose subject the stream did not take when the relay looked last, has to wait until it does.
//
// A stream that another program has made may take fewer subjects than the relay has for it. A message on one of the
// others waits in jetbox.scheduled, and is tried again every minute: somebody may give the stream its subject.
func (p *Publisher) putOff(b *records.Batch, r *records.Row) bool {
	if r.Turn != "" || streams.Address(p.cfg.Stream.Config, r.Subject) == "" {
		return false
	}
	if time.Since(p.looked) > lookAgainAfter {
		p.looked = time.Now()
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		defer cancel()
		if info, err := p.cfg.To.Info(ctx); err == nil { // else r waits for the next look
			p.stream = info.Config
		}
		if streams.Address(p.stream, r.Subject) != "" {
			return false
		}
	}
	b.PutOff = append(b.PutOff, *r) // a copy, as batches are joined and sorted
	return true
}

// reject makes a dead letter of a row that the stream cannot take.
func reject(b *records.Batch, r *records.Row, reason error) {
	headers, _ := r.Header() // what of them can be read; reason says what is wrong
	sample(b, r, headers, reason)
	list := &b.Dead
	if errors.Is(reason, errUntaken) {
		list = &b.Untaken
	}
	*list = append(*list, deadletter.Letter{
		MessageID: r.MessageID, Consumer: deadletter.Relay, Subject: r.Subject, Key: r.Key, Headers: headers,
		Payload: r.Body, ContentType: r.MediaType(), Reason: reason.Error(), OutboxID: r.ID,
	})
}
