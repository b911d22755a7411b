package ownership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/internal/wait"
	"github.com/jetboxhq/jetbox/internal/wire"
	"github.com/jetboxhq/jetbox/outbox/internal/route"
)

// movedAtOnce is how many messages are moved before the old stream loses them.
const movedAtOnce = 500

// move publishes again what a stream holds of a subject that is another one's now. If a relay dies on the way, the
// broker knows what is moved twice by its ID.
type move struct {
	js      jetstream.JetStream
	from    jetstream.Stream
	old     *jetstream.StreamInfo // of from
	to      jetstream.StreamConfig
	subject string
	kept    *kept
	refused []error // by the new stream, for good: these messages stay
}

// move moves the messages of subject from the stream old to another one.
func (o *Owner) move(ctx context.Context, db database.DB, old *jetstream.StreamInfo, to jetstream.StreamConfig, subject string) error {
	from, err := o.JS.Stream(ctx, old.Config.Name)
	if err != nil {
		return err
	}
	// Mirrors answer direct requests, too, and may lack messages. So this asks the stream's leader.
	from.CachedInfo().Config.AllowDirect = false
	m := &move{js: o.JS, from: from, old: old, to: to, subject: subject}
	if m.kept, err = readKept(ctx, db, old); err != nil {
		return err
	}
	o.Busy(to.Name, fmt.Errorf("the messages of %s are on their way from stream %s", subject, old.Config.Name))
	total, err := m.all(ctx)
	if total > 0 {
		o.Log.LogAttrs(ctx, slog.LevelInfo, "messages were moved to the stream that has their subject now",
			slog.String("subject", subject), slog.String("from", old.Config.Name), slog.String("to", to.Name), slog.Int("messages", total))
	}
	return errors.Join(err, errors.Join(m.refused...))
}

func (m *move) all(ctx context.Context) (total int, err error) {
	for next := uint64(1); ; {
		list, err := m.read(ctx, next)
		if err != nil || len(list) == 0 {
			return total, err
		}
		moved, err := m.publish(ctx, list)
		if err != nil {
			return total, err
		}
		next = list[len(list)-1].Sequence + 1
		if err := m.letGo(ctx, moved, next); err != nil {
			return total, err
		}
		total += len(moved)
	}
}

// read returns the next messages that are still to be moved.
func (m *move) read(ctx context.Context, next uint64) (list []*jetstream.RawStreamMsg, err error) {
	for len(list) < movedAtOnce {
		one, err := m.from.GetMsg(ctx, next, jetstream.WithGetMsgSubject(m.subject))
		if errors.Is(err, jetstream.ErrMsgNotFound) {
			break
		}
		if err != nil {
			return nil, err
		}
		next = one.Sequence + 1
		if !m.kept.has(one) {
			list = append(list, one)
		}
	}
	return list, nil
}

// publish stores the list in the new stream, and returns those that it has taken. While the stream has no leader, it tries
// again: an ack may have got lost, and the broker knows the message.
func (m *move) publish(ctx context.Context, list []*jetstream.RawStreamMsg) (taken []*jetstream.RawStreamMsg, err error) {
	for began := time.Now(); ; {
		var refused []error
		taken, refused, err = m.tryPublish(ctx, list)
		if err == nil {
			m.refused = append(m.refused, refused...)
			return taken, nil
		}
		if time.Since(began) > 30*time.Second || !wait.Sleep(ctx, 250*time.Millisecond) {
			return nil, err
		}
	}
}

func (m *move) tryPublish(ctx context.Context, list []*jetstream.RawStreamMsg) (taken []*jetstream.RawStreamMsg, refused []error, err error) {
	acks := make([]jetstream.PubAckFuture, len(list))
	for i, one := range list {
		again := moved(one, m.old)
		again.Subject = streams.Address(m.to, one.Subject)
		if acks[i], err = m.js.PublishMsgAsync(again, jetstream.WithExpectStream(m.to.Name)); err != nil {
			return nil, nil, err
		}
	}
	for i, ack := range acks {
		select { // streams.Open has set a time limit for each ack
		case <-ack.Ok():
			taken = append(taken, list[i])
		case err := <-ack.Err():
			if route.Classify(err) != route.BadMessage {
				return nil, nil, err
			}
			refused = append(refused, fmt.Errorf("message %d: %w", list[i].Sequence, err))
		case <-ctx.Done():
			return nil, nil, ctx.Err()
		}
	}
	return taken, refused, nil
}

// letGo removes what was moved from the old stream. If that stream keeps it, the database remembers what was moved.
func (m *move) letGo(ctx context.Context, moved []*jetstream.RawStreamMsg, next uint64) (err error) {
	switch c := m.old.Config; {
	case c.Sealed || c.DenyPurge && c.DenyDelete:
		err = errKeeps
	case len(m.refused) == 0 && !c.DenyPurge:
		err = m.from.Purge(ctx, jetstream.WithPurgeSubject(m.subject), jetstream.WithPurgeSequence(next))
	default:
		for _, one := range moved {
			if err = m.from.DeleteMsg(ctx, one.Sequence); err != nil {
				break
			}
		}
	}
	if err == nil {
		return nil
	}
	return cmp.Or(ctx.Err(), m.kept.note(ctx, m.subject, next-1))
}

var errKeeps = errors.New("the old stream lets go of no messages")

// moved is m as it is published again. The headers for the broker were for the first time.
func moved(m *jetstream.RawStreamMsg, from *jetstream.StreamInfo) *nats.Msg {
	again := &nats.Msg{Subject: m.Subject, Data: m.Data, Header: nats.Header{}}
	for name, values := range m.Header {
		if !strings.HasPrefix(name, "Nats-") {
			again.Header[name] = values
		}
	}
	id := m.Header.Get(wire.MessageIDHeader)
	if id == "" { // of another publisher
		id = cmp.Or(m.Header.Get(wire.BrokerIDHeader), wire.PlaceID(from.Config.Name, m.Sequence, m.Time))
	}
	again.Header.Set(wire.MessageIDHeader, id)
	// A stream that was made anew begins with sequence 1 again, and the broker knows the IDs of the last minutes.
	again.Header.Set(wire.BrokerIDHeader, fmt.Sprintf("%s#m%s.%x.%d", id, from.Config.Name, streams.Incarnation(from).UnixNano(), m.Sequence))
	return again
}
