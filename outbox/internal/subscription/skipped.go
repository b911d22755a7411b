package subscription

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/job/uuidv7"
	"github.com/jetboxhq/jetbox/internal/job/wildcard"
	"github.com/jetboxhq/jetbox/internal/job/wire"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
)

// A subscription skips some events on purpose: events before its start, events in an accepted gap, and earlier events on
// a subject that is added later. If the publisher replayed these events, the inbox would not recognize them, and they
// would run after newer events of the same key. Each skip therefore records a cutoff, and replayed events from before a
// cutoff are not imported.

// cutoff excludes the replayed events whose ID has a timestamp before a given time.
type cutoff struct {
	Before time.Time `json:"before"`
	// Generation is the publisher's generation at the cutoff time. Only events of later generations are excluded, because a new
	// event of this generation can also have an ID from before the cutoff if its transaction committed late or the relay was behind.
	Generation int64 `json:"generation,omitempty"`
	// Except lists the subjects to which the cutoff does not apply, because the subscription had them before the new
	// subjects were added.
	Except []string `json:"except,omitempty"`
}

// generationOf returns the generation of the publisher's ledger in which a message was published. Each replay starts a
// higher generation. The result is zero before the first replay, and for a message that was sent again individually, as
// by a redrive.
func generationOf(h nats.Header) int64 {
	_, suffix, _ := strings.Cut(h.Get(wire.BrokerIDHeader), "#r")
	generation, _ := strconv.ParseInt(suffix, 10, 64) // an invalid suffix results in zero
	return generation
}

// generationAt returns the publisher's generation at time t, according to the stream's metadata and the last message that
// was stored at or before t.
func generationAt(ctx context.Context, stream jetstream.Stream, t time.Time) (generation int64, err error) {
	for _, r := range streams.Replays(stream.CachedInfo().Config) {
		if !r.At.After(t) {
			generation = max(generation, r.Generation)
		}
	}
	sequence, err := sequenceBefore(ctx, stream, t.Add(time.Nanosecond))
	if err != nil || sequence == 0 {
		return generation, err
	}
	last, err := stream.GetMsg(ctx, sequence)
	if errors.Is(err, jetstream.ErrMsgNotFound) {
		return generation, nil
	}
	if err != nil {
		return 0, fmt.Errorf("read message %d: %w", sequence, err)
	}
	return max(generation, generationOf(last.Header)), nil
}

// addCutoff records that the subscription has skipped the events before the given time, except those on the given subjects.
func (p *position) addCutoff(ctx context.Context, stream jetstream.Stream, before time.Time, except []string) error {
	generation, err := generationAt(ctx, stream, before)
	if err != nil {
		return err
	}
	p.Cutoffs = append(slices.Clip(p.Cutoffs), cutoff{Before: before, Generation: generation, Except: except})
	return nil
}

// excludes reports whether e is a replay of an event that the subscription has already passed.
func (p *position) excludes(e *event) bool {
	created, hasTime := uuidv7.Time(e.ID)
	return hasTime && slices.ContainsFunc(p.Cutoffs, func(c cutoff) bool {
		before := c.Before.Truncate(time.Millisecond) // the timestamp in an ID has a resolution of one millisecond
		return e.generation > c.Generation && created.Before(before) && !wildcard.AnyCovers(c.Except, e.subject)
	})
}

// noteSubjects records the subscription's subjects, with a cutoff if some of them are new.
func (im *Importer) noteSubjects(ctx context.Context, stream jetstream.Stream) error {
	next := im.at
	if slices.Equal(next.Subjects, im.imports) {
		return nil
	}
	if slices.ContainsFunc(im.imports, func(s string) bool { return !wildcard.AnyCovers(next.Subjects, s) }) {
		if err := next.addCutoff(ctx, stream, next.CompleteUntil, next.Subjects); err != nil {
			return err
		}
	}
	next.Subjects = im.imports
	return im.move(ctx, next)
}
