package broker

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/streams"
)

// recordedPause returns the pause to apply when the consumer is created: its own pause, or else the pause of the
// consumer whose subjects it takes over. It returns nil if there is no such pause. It also returns the current pauses of
// unrelated consumers.
func (b *Broker) recordedPause(ctx context.Context) (applies *Pause, unrelated []Pause, err error) {
	pauses, err := b.cfg.Registry.Pauses(ctx, b.cfg.Consumer)
	if err != nil {
		return nil, nil, fmt.Errorf("consumer: %w", err)
	}
	for _, p := range pauses {
		if p.Own || b.inheritsPause(p.Filters) {
			applies = cmp.Or(applies, &p)
		} else if p.Until.After(time.Now()) {
			unrelated = append(unrelated, p)
		}
	}
	return applies, unrelated, nil
}

// inheritsPause reports whether this queue has a handler for one of a paused consumer's subjects. Merely receiving such a subject does
// not count, because a default queue also receives the subjects of removed handlers.
func (b *Broker) inheritsPause(subjects []string) bool {
	return len(b.cfg.Handled) > 0 && streams.Overlap(subjects, b.cfg.Handled)
}

// newConsumerConfig returns the configuration with which a missing consumer is created, including any recorded pause.
func (b *Broker) newConsumerConfig(ctx context.Context, want plan) (jetstream.ConsumerConfig, error) {
	cfg := streams.WorkerConsumer(b.owner, b.cfg.Consumer, want.Filters, want.AckWait)
	if b.isNamedQueue() {
		cfg.Metadata[streams.QueueOfKey] = b.cfg.DefaultConsumer
	}
	cfg.PauseUntil = b.paused
	p, unrelated, err := b.recordedPause(ctx)
	if (p == nil || p.Own) && b.paused != nil && slices.ContainsFunc(unrelated, func(o Pause) bool { return o.Until.Sub(*b.paused).Abs() < time.Millisecond }) {
		cfg.PauseUntil = nil // the replaced consumer was paused for handlers that this queue does not have
	}
	if p != nil && p.Until.After(time.Now()) {
		cfg.PauseUntil = later(cfg.PauseUntil, &p.Until)
	}
	if cfg.PauseUntil != nil && cfg.PauseUntil.After(time.Now()) {
		b.cfg.Log.WarnContext(ctx, "the consumer starts out paused, because it replaces a paused consumer: to resume it, run jetbox resume consumer "+b.cfg.Consumer)
	}
	return cfg, err
}

// syncPause pauses or resumes a consumer on an embedded NATS server, so that it matches the pause recorded in Postgres.
// The server's files may date from the last time that its process was the leader, so the server may have missed a pause
// or resume command since then. Consumers on an external server are left unchanged, because that server misses no
// commands, and its operator may also pause consumers with other tools. On either kind of server, an inherited pause is recorded.
func (b *Broker) syncPause(ctx context.Context, js jetstream.JetStream, info *jetstream.ConsumerInfo) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	embedded, err := b.cfg.Registry.IsEmbedded(ctx)
	if err != nil || !embedded && !info.Paused {
		return err
	}
	p, unrelated, err := b.recordedPause(ctx)
	switch {
	case err != nil:
		return err
	case !embedded && (p == nil || !streams.HasPause(info, p.Until)): // paused with another tool
	case p != nil && p.Own:
		if streams.HasPause(info, p.Until) {
			return nil
		}
		if err := streams.SetPause(ctx, js, b.cfg.Stream, b.cfg.Consumer, p.Until); err != nil {
			return fmt.Errorf("restore the consumer's paused state: %w", err)
		}
	case info.Paused:
		return b.cfg.Registry.AdoptPause(ctx, b.cfg.Consumer, Pause{Filters: streams.Filters(info.Config), Until: *info.Config.PauseUntil})
	case p == nil && len(unrelated) > 0: // record that this consumer is not paused, so that it does not inherit the unrelated pause on another server
		return b.cfg.Registry.AdoptPause(ctx, b.cfg.Consumer, Pause{Filters: streams.Filters(info.Config), Until: time.Unix(0, 0)})
	}
	return nil
}
