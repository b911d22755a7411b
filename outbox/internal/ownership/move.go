package ownership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/cenkalti/backoff/v7"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/job/wildcard"
	"github.com/jetboxhq/jetbox/internal/job/wire"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/outbox/internal/route"
)

// movedAtOnce is how many messages are copied before they are deleted from the old stream.
const movedAtOnce = 500

// move republishes the messages of a subject that now belongs to another stream. If a relay dies halfway, NATS
// recognizes the duplicates by their IDs.
type move struct {
	db      database.DB
	js      jetstream.JetStream
	from    jetstream.Stream
	old     *jetstream.StreamInfo // the info of the stream that the messages are moved from
	to      jetstream.StreamConfig
	subject string
	kept    []kept
	refused []error // the errors of messages that the new stream has permanently rejected; these messages stay in the old stream
}

// kept records that the messages of a subject pattern have been moved up to a sequence number, but remain in their old
// stream, because that stream is sealed or denies deletion.
type kept struct {
	Subject string
	Seq     uint64
}

const (
	keptSQL     = `SELECT subject, seq FROM jetbox.kept_message WHERE stream = $1 AND created = $2`
	noteKeptSQL = `
INSERT INTO jetbox.kept_message (stream, created, subject, seq) VALUES ($1, $2, $3, $4)
ON CONFLICT (stream, created, subject) DO UPDATE SET seq = excluded.seq`
)

// move moves the messages of subject from the old stream to the subject's new stream, and returns how many it moved.
func (o *Owner) move(ctx context.Context, db database.DB, from jetstream.Stream, to jetstream.StreamConfig, subject string) (int, error) {
	old := from.CachedInfo()
	// Ask the stream's leader, because mirrors also answer direct requests and may lack messages.
	old.Config.AllowDirect = false
	left, err := database.Collect[kept](ctx, db, "look up the messages that were moved from stream "+old.Config.Name, keptSQL, old.Config.Name, streams.Incarnation(old).UnixNano())
	if err != nil {
		return 0, err
	}
	m := &move{db: db, js: o.JS, from: from, old: old, to: to, subject: subject, kept: left}
	o.Busy(to.Name, fmt.Errorf("the messages of %s are being moved from stream %s", subject, old.Config.Name))
	total, err := m.all(ctx)
	if total > 0 {
		o.Log.LogAttrs(ctx, slog.LevelInfo, "moved messages to the stream that now has their subject",
			slog.String("subject", subject), slog.String("from", old.Config.Name), slog.String("to", to.Name), slog.Int("messages", total))
	}
	return total, errors.Join(err, errors.Join(m.refused...))
}

func (m *move) all(ctx context.Context) (total int, err error) {
	for next := uint64(1); ; {
		list, err := m.read(ctx, next)
		if err != nil || len(list) == 0 {
			return total, err
		}
		// Retry while the stream has no leader. That is safe even if an acknowledgement was lost, because NATS deduplicates the messages.
		moved, err := backoff.Retry(ctx, func() ([]*jetstream.RawStreamMsg, error) { return m.publish(ctx, list) },
			backoff.WithBackOff(backoff.NewConstantBackOff(250*time.Millisecond)), backoff.WithMaxElapsedTime(30*time.Second))
		if err != nil {
			return total, backoff.LastError(err)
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
		if !slices.ContainsFunc(m.kept, func(k kept) bool { return one.Sequence <= k.Seq && wildcard.Covers(k.Subject, one.Subject) }) {
			list = append(list, one)
		}
	}
	return list, nil
}

// publish stores list in the new stream, and returns the messages that it accepted.
func (m *move) publish(ctx context.Context, list []*jetstream.RawStreamMsg) (taken []*jetstream.RawStreamMsg, err error) {
	var refused []error
	acks := make([]jetstream.PubAckFuture, len(list))
	for i, one := range list {
		again := moved(one, m.old)
		again.Subject = streams.Address(m.to, one.Subject)
		if acks[i], err = m.js.PublishMsgAsync(again, jetstream.WithExpectStream(m.to.Name)); err != nil {
			return nil, err
		}
	}
	for i, ack := range acks {
		select { // this cannot block forever, because streams.Open has set a timeout for each acknowledgement
		case <-ack.Ok():
			taken = append(taken, list[i])
		case err := <-ack.Err():
			if route.Classify(err) != route.BadMessage {
				return nil, err
			}
			refused = append(refused, fmt.Errorf("message %d: %w", list[i].Sequence, err))
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	m.refused = append(m.refused, refused...)
	return taken, nil
}

// letGo deletes the moved messages from the old stream. If they cannot be deleted, it records in the database that they
// have been moved.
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
	return cmp.Or(ctx.Err(), database.Exec(ctx, m.db, "record which messages were moved from stream "+m.old.Config.Name, noteKeptSQL,
		m.old.Config.Name, streams.Incarnation(m.old).UnixNano(), m.subject, int64(next-1)))
}

var errKeeps = errors.New("the old stream does not allow deleting messages")

// moved returns the copy of m to republish, without the Nats- headers of the original publish.
func moved(m *jetstream.RawStreamMsg, from *jetstream.StreamInfo) *nats.Msg {
	again := &nats.Msg{Subject: m.Subject, Data: m.Data, Header: nats.Header{}}
	for name, values := range m.Header {
		if !strings.HasPrefix(name, "Nats-") {
			again.Header[name] = values
		}
	}
	id := m.Header.Get(wire.MessageIDHeader)
	if id == "" { // the message is from a publisher other than jetbox
		id = cmp.Or(m.Header.Get(wire.BrokerIDHeader), wire.PlaceID(from.Config.Name, m.Sequence, m.Time))
	}
	again.Header.Set(wire.MessageIDHeader, id)
	// The ID includes the old stream's incarnation, because a recreated stream starts at sequence 1 again while NATS
	// still remembers the recent IDs.
	again.Header.Set(wire.BrokerIDHeader, fmt.Sprintf("%s#m%s.%x.%d", id, from.Config.Name, streams.Incarnation(from).UnixNano(), m.Sequence))
	return again
}
