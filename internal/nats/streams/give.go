package streams

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/job/wildcard"
)

// NATS does not allow two streams to share a subject, so the relay removes a subject from one stream before adding it
// to another.

// given is the metadata key for the subjects that a relay last assigned to a stream. If the stream's subjects differ,
// an operator has changed them, and they are kept unless the configuration specifies subjects.
const given = "jetbox-subjects"

// Nowhere returns a placeholder subject for a stream that has lost all of its subjects, because a stream must have at
// least one.
func Nowhere(stream string) string { return "jetbox.past." + stream }

// HasNoSubjects reports whether a stream has lost all of its subjects.
func HasNoSubjects(have jetstream.StreamConfig) bool {
	return slices.Equal(have.Subjects, []string{Nowhere(have.Name)})
}

// GivenByRelay reports whether a stream still has the subjects that a relay assigned to it.
func GivenByRelay(have jetstream.StreamConfig) bool {
	return have.Metadata[given] == subjects(have) || HasNoSubjects(have)
}

// KeepSubjects restricts a stream to the subjects in keep, so that the declared streams can take over its other subjects.
func KeepSubjects(ctx context.Context, js jetstream.JetStream, cfg jetstream.StreamConfig, keep []string) error {
	if len(keep) == 0 {
		keep = []string{Nowhere(cfg.Name)}
	}
	cfg.Subjects = keep
	if cfg.Metadata[MadeBy] != "" {
		cfg = noted(cfg, given, subjects(cfg))
	}
	if _, err := js.UpdateStream(ctx, cfg); err != nil {
		return fmt.Errorf("stream %s: remove subjects: %w", cfg.Name, err)
	}
	return nil
}

// releaseSubjects removes the subjects that each stream in want is losing, because two streams cannot exchange a subject
// atomically. It changes nothing if a stream has a problem other than overlapping subjects.
func releaseSubjects(ctx context.Context, js jetstream.JetStream, want []jetstream.StreamConfig) error {
	if _, wrong := Plan(ctx, js, want); wrong != nil {
		return nil
	}
	for _, w := range want {
		info, err := lookUp(ctx, js, w.Name)
		if errors.Is(err, jetstream.ErrStreamNotFound) {
			continue
		}
		if err != nil {
			return fmt.Errorf("stream %s: look up: %w", w.Name, err)
		}
		keep := common(info.Config.Subjects, merge(info.Config, w).Subjects)
		if slices.Equal(keep, info.Config.Subjects) {
			continue
		}
		if err := KeepSubjects(ctx, js, info.Config, keep); err != nil {
			return err
		}
	}
	return nil
}

// common returns the intersection of two lists of subject patterns: the subjects in each list that the other list covers.
func common(have, want []string) (both []string) {
	for _, s := range have {
		if wildcard.AnyCovers(want, s) {
			both = append(both, s)
		}
	}
	for _, s := range want {
		if wildcard.AnyCovers(have, s) && !wildcard.AnyCovers(both, s) {
			both = append(both, s)
		}
	}
	return both
}
