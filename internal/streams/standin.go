package streams

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// A server that was started with a wrong encryption key says that a stream does not exist if it cannot decrypt its files. If somebody makes
// that stream again on disk, the server deletes the files (nats-server 2.15.2). No answer tells this from a lost disk.
//
// So a stand-in has the stream's name and subjects, and is in memory, which leaves the files alone. Once the server is started with the
// right key, it has the old stream again.

// standIn is metadata: when the stand-in was made.
const standIn = "jetbox-stand-in"

// StandInFor is how long a person has to start the server with the right key.
const StandInFor = 24 * time.Hour

// RecreateCommand is what an operator runs to confirm that the files of the streams are lost.
const RecreateCommand = "jetbox stream recreate"

// StandIn makes a stand-in for the stream want.
func StandIn(ctx context.Context, js jetstream.JetStream, want jetstream.StreamConfig) error {
	c := anew(ctx, js, want)
	c.Storage = jetstream.MemoryStorage
	_, err := js.CreateStream(ctx, noted(c, standIn, time.Now().UTC().Format(time.RFC3339)))
	if err != nil && !errors.Is(err, jetstream.ErrStreamNameAlreadyInUse) {
		return fmt.Errorf("NATS has restarted without stream %s, and refuses to keep it in memory as a temporary substitute (%w). "+
			"If NATS has the wrong encryption key, restart it with the right one. If the server is new or has lost its disk, run: %s", want.Name, err, RecreateCommand)
	}
	return nil
}

// StandsIn returns since when a stream is a stand-in. It returns zero for any other one.
func StandsIn(c jetstream.StreamConfig) (since time.Time) {
	since, _ = time.Parse(time.RFC3339, c.Metadata[standIn]) // which this package has written
	return since
}

// EndStandIn removes a stand-in that is old and empty, and reports whether it has. The relay then makes the stream on disk.
func EndStandIn(ctx context.Context, js jetstream.JetStream, name string) (bool, error) {
	info, err := lookUp(ctx, js, name)
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("stream %s: look up: %w", name, err)
	}
	if since := StandsIn(info.Config); since.IsZero() || time.Since(since) < StandInFor || info.State.Msgs > 0 {
		return false, nil
	}
	return true, js.DeleteStream(ctx, name)
}
