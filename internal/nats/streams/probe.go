package streams

import (
	"context"
	"errors"
	"fmt"

	"github.com/nats-io/nats.go/jetstream"
)

// probeStream is the name of the stream that Probe creates and deletes.
const probeStream = "jetbox-probe"

// Probe checks that the server has the replicas and the storage that the streams in want require. The error wraps ErrConfig if it
// does not. Probe briefly creates a stream, so it is meant only for a process's embedded server.
func Probe(ctx context.Context, js jetstream.JetStream, want []jetstream.StreamConfig) error {
	for _, w := range want {
		if w.Replicas <= 1 && w.MaxBytes <= 0 {
			continue
		}
		reserved, err := reservedBytes(ctx, js)
		if err != nil {
			return err
		}
		// The storage that existing streams have reserved may all be released, so only the amount beyond that has to be available.
		missing := max(w.MaxBytes-reserved, 0)
		if w.Replicas <= 1 && missing == 0 {
			continue
		}
		probe := jetstream.StreamConfig{Name: probeStream, Subjects: []string{Nowhere(probeStream)}, Storage: w.Storage, Replicas: w.Replicas, MaxBytes: missing}
		_, refusal := js.CreateOrUpdateStream(ctx, probe)
		if err := js.DeleteStream(ctx, probeStream); err != nil && !errors.Is(err, jetstream.ErrStreamNotFound) {
			return fmt.Errorf("delete stream %s: %w", probeStream, err)
		}
		if refusal != nil {
			return refused(ctx, js, w, "the embedded NATS server cannot provide this stream", refusal)
		}
	}
	return nil
}

// reservedBytes returns the sum of the size limits of all streams.
func reservedBytes(ctx context.Context, js jetstream.JetStream) (sum int64, err error) {
	list := js.ListStreams(ctx)
	for info := range list.Info() {
		sum += max(info.Config.MaxBytes, 0)
	}
	if err := list.Err(); err != nil {
		return 0, fmt.Errorf("list the streams: %w", err)
	}
	return sum, nil
}
