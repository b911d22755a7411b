package streams

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// Replay is a record that a publisher stores in its stream's metadata. It says that all events that were first published after
// Since are being republished, starting at Sequence. A subscriber that is missing events resumes from there, if Since is early
// enough.
type Replay struct {
	Generation int64     `json:"generation"` // the generation of the publisher's ledger, which identifies the replay
	Sequence   uint64    `json:"sequence"`
	Since      time.Time `json:"since"`
	At         time.Time `json:"at"` // when the replay began, by the clock of NATS
}

const (
	replaysKey = "jetbox-replays"
	maxReplays = 8
)

// Replays returns the most recent replays of a stream, ordered by sequence.
func Replays(c jetstream.StreamConfig) (replays []Replay) {
	if json.Unmarshal([]byte(c.Metadata[replaysKey]), &replays) != nil {
		// The metadata has no replays, or it has been edited by hand.
		return nil
	}
	return replays
}

// NoteReplay records in a stream that a replay begins with its next message. It must be called before that message is published.
// It does nothing if the replay is already recorded, or if jetbox did not create the stream.
func NoteReplay(ctx context.Context, js jetstream.JetStream, stream string, generation int64, since time.Time) error {
	info, err := Info(ctx, js, stream)
	if err != nil {
		return err
	}
	replays := Replays(info.Config)
	if info.Config.Metadata[MadeBy] == "" || slices.ContainsFunc(replays, func(r Replay) bool { return r.Generation == generation }) {
		return nil
	}
	this := Replay{Generation: generation, Sequence: info.State.LastSeq + 1, Since: since, At: info.TimeStamp}
	// Drop the records of replays whose messages the stream has lost.
	replays = append(slices.DeleteFunc(replays, func(r Replay) bool { return r.Sequence > this.Sequence }), this)
	text, err := json.Marshal(replays[max(0, len(replays)-maxReplays):])
	if err == nil {
		_, err = js.UpdateStream(ctx, noted(info.Config, replaysKey, string(text)))
	}
	if err != nil {
		return fmt.Errorf("stream %s: record the replay for subscribers: %w", stream, err)
	}
	return nil
}

// Gap is a period for which a stream no longer has the events. A subscription stops until the events are replayed or the gap is
// accepted.
type Gap struct {
	Stream      string
	From, Until time.Time
}

func (g *Gap) Error() string {
	return fmt.Sprintf("the events published %s are missing from the stream. To replay them, run this against the publisher's database: %s. "+
		"To continue without them, run: %s", g.Period(), g.ReplayCommand(), g.AcceptCommand())
}

// Period returns the gap as "from ... to ...".
func (g *Gap) Period() string {
	return "from " + g.From.UTC().Format(time.RFC3339) + " to " + g.Until.UTC().Format(time.RFC3339)
}

// ReplayCommand returns the command that makes the publisher send the missing events again. It starts a minute early, because the
// clocks of NATS and Postgres may differ.
func (g *Gap) ReplayCommand() string {
	return "jetbox replay --yes --since " + g.From.Add(-time.Minute).UTC().Format(time.RFC3339)
}

// AcceptCommand returns the command that makes the subscription continue without the missing events.
func (g *Gap) AcceptCommand() string { return "jetbox subscription accept-gap " + g.Stream + " --yes" }
