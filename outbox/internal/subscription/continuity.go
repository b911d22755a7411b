package subscription

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/nats/streams"
)

// replayGrace is how long a publisher may take to start its replay after it has recreated its stream.
const replayGrace = 10 * time.Second

var errReplaced = errors.New("the stream was just recreated, and its publisher has not started to replay events yet")

// locate moves the position to where reading can continue without losing an event. If there is no such position, it
// returns a *streams.Gap.
func (im *Importer) locate(ctx context.Context, stream jetstream.Stream) error {
	if im.at.Incarnation == 0 {
		if err := im.begin(ctx, stream); err != nil {
			return err
		}
	}
	if err := im.noteSubjects(ctx, stream); err != nil {
		return err
	}
	b, err := im.findBreak(ctx, stream)
	if err != nil || b == nil {
		return err
	}
	info, next := stream.CachedInfo(), im.at
	next.Incarnation, next.StoredAt = streams.Incarnation(info).UnixNano(), nil
	log := im.Log.With(slog.Time("complete_until", im.at.CompleteUntil))
	next.HolesUntil, next.Expected = 0, 0
	switch replay := im.coveringReplay(info, b); {
	case !b.replaced && !im.at.GapAccepted && im.at.follows(b.resumeAfter+1): // the hole is older than the subscription
		next.Sequence, next.HolesUntil, next.Expected = b.resumeAfter, im.at.HolesUntil, im.at.Expected
	case replay != nil:
		next.Sequence = replay.Sequence - 1
		log.LogAttrs(ctx, slog.LevelInfo, "the stream has lost messages, so the subscription is continuing from the publisher's replay")
	case im.at.GapAccepted:
		if err := next.addCutoff(ctx, stream, b.until, nil); err != nil {
			return err
		}
		if next.Sequence = b.resumeAfter; !b.replaced && next.Sequence < im.at.HolesUntil {
			if err := next.noteHoles(ctx, stream); err != nil {
				return err
			}
		}
		// If the stream has messages, leave the gap marked as accepted, because more of them may expire before the subscription
		// reads the first one.
		next.GapAccepted = info.State.Msgs > 0
		if im.at.hasGap {
			log.LogAttrs(ctx, slog.LevelWarn, "the subscription is skipping the missing events, because an operator has accepted the gap")
		}
	case b.replaced && info.TimeStamp.Sub(info.Created) < replayGrace:
		return errReplaced
	default:
		im.at.Lag = info.State.LastSeq - b.resumeAfter
		return &streams.Gap{Stream: im.Stream, From: im.at.CompleteUntil, Until: b.until}
	}
	return im.move(ctx, next)
}

// begin sets the first position of a new subscription.
func (im *Importer) begin(ctx context.Context, stream jetstream.Stream) (err error) {
	info, next := stream.CachedInfo(), im.at
	next.Incarnation, next.CompleteUntil, next.Subjects = streams.Incarnation(info).UnixNano(), im.StartAt, im.imports
	if im.StartNow {
		// Start at the time when the subscription was first declared, because the stream may not have existed then.
		next.CompleteUntil = im.at.createdAt
	}
	if !next.CompleteUntil.IsZero() {
		if err := next.addCutoff(ctx, stream, next.CompleteUntil, nil); err != nil {
			return err
		}
	}
	switch state := info.State; {
	case next.CompleteUntil.IsZero():
		// There is no start time, so start with the oldest message that the stream has when reading begins.
		next.CompleteUntil, next.GapAccepted = info.Created, state.LastSeq > 0
		if state.NumDeleted > 0 {
			err = next.noteHoles(ctx, stream)
		}
	case state.FirstSeq > 1 && next.CompleteUntil.Before(firstTime(info)) && !im.StartNow && info.Config.MaxMsgsPerSubject <= 0:
		// The stream no longer has the messages from the start time. Leave the position at 0, so that findBreak reports
		// the gap.
	default:
		if next.Sequence, err = sequenceBefore(ctx, stream, next.CompleteUntil); err == nil && !im.StartNow {
			err = next.noteHoles(ctx, stream)
		}
	}
	if err != nil {
		return err
	}
	return im.move(ctx, next)
}

// firstTime returns the time of the stream's oldest message. For an empty stream, it returns the time of the last
// message that the stream had.
func firstTime(info *jetstream.StreamInfo) time.Time {
	if info.State.Msgs == 0 {
		return info.State.LastTime
	}
	return info.State.FirstTime
}

// A discontinuity describes a break in the stream: the message that should follow the subscription's position is
// missing.
type discontinuity struct {
	replaced    bool      // the stream has lost the message at the position, so its sequence numbers now refer to other messages
	resumeAfter uint64    // the position that skips the missing messages
	until       time.Time // the end of the period in which events may be missing
}

// findBreak returns nil if reading can continue at the position.
func (im *Importer) findBreak(ctx context.Context, stream jetstream.Stream) (*discontinuity, error) {
	info := stream.CachedInfo()
	replaced := streams.Incarnation(info).UnixNano() != im.at.Incarnation
	rewound := !replaced && info.State.LastSeq < im.at.Sequence
	if !replaced && !rewound && im.at.StoredAt != nil {
		last, err := stream.GetMsg(ctx, im.at.Sequence)
		if err != nil && !errors.Is(err, jetstream.ErrMsgNotFound) {
			return nil, fmt.Errorf("read the last imported message: %w", err)
		}
		// Postgres stores times with a precision of one microsecond.
		rewound = err == nil && last.Time.Sub(*im.at.StoredAt).Abs() > time.Microsecond
	}
	after := im.at.Sequence
	if replaced {
		after = 0
	} else if rewound {
		// Skip the messages that were stored before CompleteUntil, because they have already been read.
		var err error
		if after, err = sequenceBefore(ctx, stream, im.at.CompleteUntil); err != nil {
			return nil, err
		}
	}
	b := &discontinuity{replaced: replaced || rewound, resumeAfter: info.State.LastSeq, until: info.TimeStamp}
	next, err := stream.GetMsg(ctx, after+1, jetstream.WithGetMsgSubject(">"))
	if err == nil {
		b.resumeAfter, b.until = next.Sequence-1, next.Time
	} else if !errors.Is(err, jetstream.ErrMsgNotFound) {
		return nil, fmt.Errorf("read the next message: %w", err)
	}
	if !b.replaced && b.resumeAfter == im.at.Sequence && im.at.follows(b.resumeAfter+1) {
		return nil, nil
	}
	if rewound || replaced && b.until.Before(info.Created) {
		b.until = info.TimeStamp
	}
	return b, nil
}

// coveringReplay returns the earliest replay that includes all of the subscription's unread events, or nil if there is
// none.
func (im *Importer) coveringReplay(info *jetstream.StreamInfo, b *discontinuity) *streams.Replay {
	for _, r := range streams.Replays(info.Config) {
		intact := r.Sequence >= info.State.FirstSeq && (b.replaced || r.Sequence > b.resumeAfter)
		recent := streams.Incarnation(info).UnixNano() != im.at.Incarnation || r.At.After(im.at.CompleteUntil) || !b.replaced
		if intact && recent && !r.Since.After(im.at.CompleteUntil) {
			return &r
		}
	}
	return nil
}
