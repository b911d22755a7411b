package streams

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// A server that is started with the wrong encryption key reports a stream that it cannot decrypt as missing. If the
// stream is then recreated on disk, the server deletes the old files (nats-server 2.15.2). A client cannot distinguish
// this case from a lost disk.
//
// So the relay creates a stand-in: an in-memory stream with the same name and subjects, which does not touch the files.
// Once the server is restarted with the right key, the old stream is back.

// standIn is the metadata key for the time at which a stand-in was created.
const standIn = "jetbox-stand-in"

// StandInFor is how long an operator has to restart the server with the right key.
const StandInFor = 24 * time.Hour

// RecreateCommand is what an operator runs to confirm that the files of the streams are lost.
const RecreateCommand = "jetbox stream recreate"

// subjectsOverlap is the error code with which NATS rejects a stream whose subjects overlap with those of an existing stream.
const subjectsOverlap jetstream.ErrorCode = 10065

// Overlaps reports whether err means that NATS rejected a stream because its subjects overlap with those of another stream.
func Overlaps(err error) bool {
	return errors.Is(err, &jetstream.APIError{ErrorCode: subjectsOverlap})
}

// StandIn creates a stand-in for the stream want.
func StandIn(ctx context.Context, js jetstream.JetStream, want jetstream.StreamConfig) error {
	c := anew(ctx, js, want)
	c.Storage = jetstream.MemoryStorage
	_, err := js.CreateStream(ctx, noted(c, standIn, time.Now().UTC().Format(time.RFC3339)))
	if err != nil && !errors.Is(err, jetstream.ErrStreamNameAlreadyInUse) {
		return fmt.Errorf("stream %s is missing after a NATS restart, and NATS rejected the request to create a temporary in-memory replacement (%w). "+
			"If NATS has the wrong encryption key, restart it with the right one. If the server is new or has lost its disk, run: %s", want.Name, err, RecreateCommand)
	}
	return nil
}

// StandsIn returns the time at which a stand-in was created, or the zero time if c is not a stand-in.
func StandsIn(c jetstream.StreamConfig) (since time.Time) {
	since, _ = time.Parse(time.RFC3339, c.Metadata[standIn]) // zero if the key is missing
	return since
}

// EndStandIn deletes a stand-in that is old and empty, and reports whether it did. The relay then creates the stream on
// disk.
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
