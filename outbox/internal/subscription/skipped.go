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

	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/internal/uuidv7"
	"github.com/jetboxhq/jetbox/internal/wire"
)

// A subscription skips some events on purpose: events before its start, events in an accepted gap, and earlier events on
// a subject that is added later. If the publisher replayed these events, the inbox would not recognize them, and they
// would run after newer events of the same key. Each skip therefore records a cutoff, and replayed events from before a
// cutoff are not imported.

// cutoff excludes the replayed events whose ID has a timestamp before a given time.
type cutoff struct {
	Before time.Time `json:"before"`
	// Generation is the publisher's generation when a gap was accepted. The events of this generation are not excluded, because
	// a partial replay may have recovered some of them from the gap.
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

// currentGeneration returns the publisher's highest generation, according to the stream's metadata and its last message.
func currentGeneration(ctx context.Context, stream jetstream.Stream) (generation int64, err error) {
	info := stream.CachedInfo()
	for _, r := range streams.Replays(info.Config) {
		generation = max(generation, r.Generation)
	}
	if info.State.Msgs == 0 {
		return generation, nil
	}
	last, err := stream.GetMsg(ctx, info.State.LastSeq)
	if errors.Is(err, jetstream.ErrMsgNotFound) {
		return generation, nil
	}
	if err != nil {
		return 0, fmt.Errorf("read the last message: %w", err)
	}
	return max(generation, generationOf(last.Header)), nil
}

func (p *position) addCutoff(c cutoff) { p.Cutoffs = append(slices.Clip(p.Cutoffs), c) }

// excludes reports whether e is a replay of an event that the subscription has already passed.
func (p *position) excludes(e *event) bool {
	created, hasTime := uuidv7.Time(e.ID)
	return hasTime && slices.ContainsFunc(p.Cutoffs, func(c cutoff) bool {
		before := c.Before.Truncate(time.Millisecond) // the timestamp in an ID has a resolution of one millisecond
		return e.generation > c.Generation && created.Before(before) && !streams.AnyCovers(c.Except, e.subject)
	})
}

// noteSubjects records the subscription's subjects, with a cutoff if some of them are new.
func (im *Importer) noteSubjects(ctx context.Context) error {
	next := im.at
	if slices.Equal(next.Subjects, im.Subjects) {
		return nil
	}
	if slices.ContainsFunc(im.Subjects, func(s string) bool { return !streams.AnyCovers(next.Subjects, s) }) {
		next.addCutoff(cutoff{Before: next.CompleteUntil, Except: next.Subjects})
	}
	next.Subjects = im.Subjects
	return im.move(ctx, next)
}
