package streams

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/wait"
)

// DeletionTime is how long NATS is given to finish deleting a stream.
const DeletionTime = 3 * time.Second

// AwaitDeletion waits for DeletionTime if the stream does not exist. It ignores other lookup errors. Call it before Ensure, which
// reports them.
//
// NATS releases a stream's name before it removes the stream's directory, and tells only the deleting client when it has
// finished. A stream that is created in between loses its directory, and stops storing messages (nats-server 2.15.2).
func AwaitDeletion(ctx context.Context, js jetstream.JetStream, name string) {
	if _, err := lookUp(ctx, js, name); errors.Is(err, jetstream.ErrStreamNotFound) {
		wait.Sleep(ctx, DeletionTime)
	}
}
