package broker

import (
	"context"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/nats/streams"
)

// holdsPurged reports whether the worker holds a message that was purged from the stream. The relay will republish such a message or
// has already moved it to another stream, so the worker must not run its own copy. The argument "asked" is the time at which info was
// requested. holdsPurged returns false if it cannot read the stream's info, because the worker may not have permission to do so.
func (c *Connection) holdsPurged(ctx context.Context, info *jetstream.ConsumerInfo, asked time.Time) bool {
	unknownUpTo := info.AckFloor.Stream
	if info.NumAckPending == 0 {
		unknownUpTo = max(unknownUpTo, info.Delivered.Stream)
	}
	var published time.Time // the publish time of the newest message that the consumer no longer tracks
	for _, d := range c.inflight.list() {
		if !d.IsRetry && d.Arrived.Before(asked) && d.Meta.Sequence.Stream <= unknownUpTo && d.Meta.Timestamp.After(published) {
			published = d.Meta.Timestamp
		}
	}
	if published.IsZero() {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	s, err := streams.Info(ctx, c.js, c.cfg.Stream)
	return err == nil && (streams.HasNoSubjects(s.Config) || !mayHaveDiscarded(s.Config, s.TimeStamp.Sub(published)))
}

// mayHaveDiscarded reports whether a stream's own limits could have removed a message of the given age.
func mayHaveDiscarded(s jetstream.StreamConfig, age time.Duration) bool {
	return s.MaxAge > 0 && age > s.MaxAge-time.Second || streams.MayEvict(s)
}
