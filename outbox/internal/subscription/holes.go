package subscription

import (
	"context"
	"fmt"

	"github.com/nats-io/nats.go/jetstream"
)

// A stream may already have holes when a subscription begins, for example because it keeps only the last message of each
// subject. These holes are not gaps. There can be too many of them to store, so the position records where they end, and how many
// messages lie before that point. If fewer messages arrive, one of them was removed later, which is a gap.

// follows reports whether the message with the given sequence may be the next one after p.
func (p *position) follows(sequence uint64) bool {
	if sequence <= p.HolesUntil {
		return sequence > p.Sequence
	}
	return p.Expected == 0 && sequence == max(p.Sequence, p.HolesUntil)+1
}

// noteHoles records the holes that the stream has after p, if there are any.
func (p *position) noteHoles(ctx context.Context, stream jetstream.Stream) error {
	before := *stream.CachedInfo()
	p.HolesUntil, p.Expected = 0, 0
	if state := before.State; state.Msgs == 0 || state.Msgs == state.LastSeq-state.FirstSeq+1 && state.FirstSeq <= p.Sequence+1 {
		return nil
	}
	rest, err := peek(ctx, stream, fromSequence(p.Sequence+1))
	if err != nil {
		return err
	}
	after, err := stream.Info(ctx)
	*stream.CachedInfo() = before // the caller continues with the state that it has checked
	if err != nil {
		return fmt.Errorf("look up the stream: %w", err)
	}
	// Messages that were published meanwhile may have been counted too.
	p.HolesUntil, p.Expected = before.State.LastSeq, rest.NumPending-min(rest.NumPending, after.State.LastSeq-before.State.LastSeq)
	return nil
}
