package broker

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/streams"
)

// A work queue allows one consumer per subject. When a worker is renamed, or its subjects move to another worker, two
// consumers need the same subjects. If the new consumer covers all subjects of the old consumer, it replaces the old
// consumer immediately. Otherwise it waits until the old consumer has no running workers.

// overlaps reports whether err means that another consumer of the work queue has some of the same subjects.
func overlaps(err error) bool {
	e, ok := errors.AsType[*jetstream.APIError](err)
	return ok && (e.ErrorCode == 10099 || e.ErrorCode == 10100)
}

// makeRoom deletes the consumers that this worker's consumer replaces. If one of them was not created by a worker of
// this database, makeRoom deletes nothing, because only that consumer's owner knows whether it is still needed. It then
// returns the error that was passed as the argument refusal.
func (b *Broker) makeRoom(ctx context.Context, js jetstream.JetStream, refusal error) error {
	all, list, err := consumersOf(ctx, js, b.cfg.Stream)
	if err != nil {
		return fmt.Errorf("consumer: list the stream's other consumers: %w", err)
	}
	var replaced []string
	for _, other := range list {
		takes := streams.Filters(other.Config)
		if len(takes) == 0 {
			takes = all
		}
		if other.Name == b.cfg.Consumer || !streams.Overlap(takes, b.cfg.FilterSubjects) {
			continue
		}
		// Wait for the other consumer's workers to stop in two cases. First, this worker is reconnecting, so the other
		// workers may be newer. Second, the other consumer has subjects that this worker does not cover. The second
		// case does not apply if the other consumer belongs to another queue of this worker, because that queue
		// recreates its consumer with the remaining subjects.
		patient := b.joined || streams.Gained(b.cfg.FilterSubjects, takes) && !b.isSibling(other)
		if err := b.replaces(ctx, other, patient, refusal); err != nil {
			return fmt.Errorf("consumer: replace an overlapping consumer: %w", err)
		}
		replaced, b.paused = append(replaced, other.Name), later(b.paused, other.Config.PauseUntil)
	}
	for _, name := range replaced {
		b.cfg.Log.LogAttrs(ctx, slog.LevelInfo, "replacing another consumer and taking over its messages", slog.String("stream", b.cfg.Stream), slog.String("replaced", name))
		if err := js.DeleteConsumer(ctx, b.cfg.Stream, name); err != nil && !errors.Is(err, jetstream.ErrConsumerNotFound) {
			return fmt.Errorf("consumer: replace %s: %w", name, err)
		}
	}
	return nil
}

// replaces returns nil if this worker may replace the consumer other. If patient is true, it returns an error while
// that consumer has running workers.
func (b *Broker) replaces(ctx context.Context, other *jetstream.ConsumerInfo, patient bool, refusal error) error {
	unseen, err := b.cfg.Registry.Unseen(ctx, other.Name)
	switch {
	case err != nil:
		return fmt.Errorf("consumer: %w", err)
	case unseen == nil || !madeByJetbox(other.Config) || b.owner.Other(other.Config.Metadata) != "": // a custom program can register as a worker too, so check who created the consumer
		return refusal
	case patient && (other.NumWaiting > 0 || *unseen < 90*time.Second): // each worker registers every minute
		return fmt.Errorf("consumer %s has some of this worker's subjects and is still in use, so this worker is waiting until that "+
			"consumer's workers stop or switch to other subjects. To run both, list the subjects that the other workers should "+
			"keep in their jetbox.yaml, such as worker: {subjects: [jobs.invoice]}, and restart them", other.Name)
	}
	return nil
}
