package ownership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/job/wildcard"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/outbox/internal/declared"
	"github.com/jetboxhq/jetbox/outbox/internal/ledger"
	"github.com/jetboxhq/jetbox/outbox/internal/records"
)

// Fetch moves the messages of a stream's subjects out of the other streams, and records the move in the stream's ledger.
// It returns an error only if it cannot record the move. If the move itself fails, a periodic task retries it.
func (o *Owner) Fetch(ctx context.Context, led *ledger.Ledger, s *declared.Stream, to jetstream.Stream) error {
	s.Incomplete.Store(false)
	names := slices.Clone(o.past)
	for _, other := range o.Streams {
		names = append(names, other.Config.Name)
	}
	copied := false
	for _, name := range names {
		if name == s.Config.Name {
			continue
		}
		n, err := o.fetchFrom(ctx, led.Conn, name, to)
		copied = copied || n > 0
		if err != nil && ctx.Err() == nil {
			s.Incomplete.Store(true)
			o.Log.LogAttrs(ctx, slog.LevelWarn, "could not move messages from the stream that previously had their subject, will retry",
				slog.String("from", name), slog.String("to", s.Config.Name), slog.Any("error", err))
		}
	}
	if s.Incomplete.Load() {
		return nil
	}
	return led.RecordMove(ctx, copied, func() (records.State, error) {
		info, err := streams.Info(ctx, o.JS, s.Config.Name)
		if err != nil {
			return records.State{}, err
		}
		if led.Created != 0 && !led.Matches(info) {
			return records.State{}, ledger.ErrRewound // the stream lost messages during the move; a pipeline restart repairs this
		}
		return records.State{Created: streams.Incarnation(info), LastSeq: info.State.LastSeq}, nil
	})
}

// fetchFrom moves messages from the named stream to the stream "to" if that stream now has their subjects. It returns the
// number of messages moved.
func (o *Owner) fetchFrom(ctx context.Context, db database.DB, name string, to jetstream.Stream) (total int, err error) {
	from, err := o.JS.Stream(ctx, name)
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		return total, nil
	}
	if err != nil {
		return total, err
	}
	interest := streams.NewInterest(to)
	for _, subject := range streams.Carried(to.CachedInfo().Config) {
		left, err := from.Info(ctx, jetstream.WithSubjectFilter(subject))
		if err != nil {
			return total, err
		}
		if len(left.State.Subjects) == 0 {
			continue
		}
		for one := range left.State.Subjects {
			takes, err := interest.Takes(one)
			if err != nil {
				return total, err
			}
			if !takes {
				return total, errors.New("no consumer subscribes to " + one + ", and the new stream has interest retention, so it would drop the messages")
			}
		}
		if err := allHaveCome(ctx, from, to, subject); err != nil {
			return total, err
		}
		n, err := o.move(ctx, db, from, to.CachedInfo().Config, subject)
		if total += n; err != nil {
			return total, err
		}
	}
	return total, nil
}

// allHaveCome checks that the new stream has every consumer that still has pending messages in the old stream, and
// returns an error if one is missing. The check applies only if the new stream has interest retention.
func allHaveCome(ctx context.Context, from, to jetstream.Stream, subject string) error {
	old, name := from.CachedInfo().Config, to.CachedInfo().Config.Name
	if to.CachedInfo().Config.Retention != jetstream.InterestPolicy || old.Retention == jetstream.WorkQueuePolicy {
		return nil
	}
	list := from.ListConsumers(ctx)
	var missing error
	for c := range list.Info() {
		if missing != nil || c.NumPending == 0 && c.NumAckPending == 0 || !wildcard.Overlap(streams.Filters(c.Config), []string{subject}) {
			continue
		}
		if _, err := to.Consumer(ctx, c.Name); err != nil {
			missing = fmt.Errorf("consumer %[1]s has not received all of the messages: start its worker on stream %[2]s, or delete "+
				"it (nats consumer rm %[3]s %[1]s): %[4]w",
				c.Name, name, old.Name, err)
		}
	}
	return cmp.Or(missing, list.Err())
}
