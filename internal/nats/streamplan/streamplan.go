// Package streamplan works out which streams a relay needs, and what the relay has to change in NATS. The package makes no changes
// itself, so "jetbox doctor" can use it too.
package streamplan

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/job/wildcard"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
)

// markSQL returns the identity of the database and, for each stream name, the incarnation that the relay last published
// to.
const markSQL = `
SELECT o.installation, o.place, ARRAY (
	SELECT coalesce((SELECT b.stream_created FROM jetbox.relay_batch b
		WHERE b.stream = d.name AND b.stream_created IS NOT NULL ORDER BY b.seq DESC LIMIT 1), 0)
	FROM unnest($1::text[]) WITH ORDINALITY AS d (name, place) ORDER BY d.place)
FROM jetbox.owner() o`

// Mark marks the streams in want as belonging to this database, so that the relay does not use the streams of another
// database.
func Mark(ctx context.Context, db database.DB, want []jetstream.StreamConfig) ([]jetstream.StreamConfig, error) {
	var owner streams.Owner
	var before []int64
	if err := db.QueryRow(ctx, markSQL, Names(want)).Scan(&owner.Installation, &owner.Place, &before); err != nil {
		return nil, fmt.Errorf("read the database's identity: %w", err)
	}
	marked := make([]jetstream.StreamConfig, len(want))
	for i, s := range want {
		marked[i] = streams.For(owner, before[i], s)
	}
	return marked, nil
}

// Names returns the names of the streams.
func Names(list []jetstream.StreamConfig) []string {
	names := make([]string, len(list))
	for i, s := range list {
		names[i] = s.Name
	}
	return names
}

// WithFormerImports returns the declared streams, extended by the subjects of subscriptions that were removed recently, so
// that the events that they have imported can finish. A subject that now conflicts with a declared one is left out.
func WithFormerImports(ctx context.Context, db database.DB, declared []jetstream.StreamConfig) ([]jetstream.StreamConfig, error) {
	imports, err := database.Collect[struct{ Subject, Stream string }](ctx, db, "read the imported subjects",
		`SELECT subject, stream FROM jetbox.imported_subject ORDER BY subject`)
	declared = slices.Clone(declared)
	for _, former := range imports {
		target := max(0, slices.Index(Names(declared), former.Stream))
		conflicts := slices.ContainsFunc(declared, func(c jetstream.StreamConfig) bool {
			return slices.ContainsFunc(streams.Carried(c), func(have string) bool {
				return wildcard.Overlap([]string{have}, []string{former.Subject}) && (c.Name != declared[target].Name || !wildcard.Covers(former.Subject, have))
			})
		})
		if !conflicts && declared[target].Retention == jetstream.WorkQueuePolicy {
			declared[target] = streams.Importing(declared[target], []string{former.Subject})
		}
	}
	return declared, err
}

// Plan describes the changes that a relay would make in NATS if it became the leader with the stream configuration
// "want". It returns one line per change. It omits the streams named in "expected", which the current leader is about
// to create. The error describes any configuration that such a relay would reject.
func Plan(ctx context.Context, db *pgx.Conn, js jetstream.JetStream, want []jetstream.StreamConfig, log *slog.Logger, expected ...string) ([]string, error) {
	changes, wrong := streams.Plan(ctx, js, want, expected...)
	past, err := FindUndeclared(ctx, db, js, want, log)
	if err != nil {
		return changes, errors.Join(wrong, err)
	}
	others, err := past.Overlapping(want)
	for _, cfg := range others {
		changes = append(changes, fmt.Sprintf("removes the subjects from stream %s, which is no longer in jetbox.yaml, moves its "+
			"messages, and deletes it once it is empty", cfg.Name))
	}
	return changes, errors.Join(wrong, err)
}

const currentSQL = `SELECT coalesce(array_agg(name), '{}') FROM jetbox.relay_stream`

// Preview is like Plan, but takes the streams as jetbox.yaml declares them, and first applies the additions that a relay would make.
func Preview(ctx context.Context, db *pgx.Conn, js jetstream.JetStream, declared []jetstream.StreamConfig) ([]string, error) {
	var expected []string
	if err := db.QueryRow(ctx, currentSQL).Scan(&expected); err != nil {
		return nil, fmt.Errorf("outbox: plan streams: %w", err)
	}
	if len(declared) == 0 {
		declared = []jetstream.StreamConfig{streams.Default()}
	}
	want, err := WithFormerImports(ctx, db, declared)
	if err == nil {
		want, err = Mark(ctx, db, want)
	}
	if err != nil {
		return nil, fmt.Errorf("outbox: plan streams: %w", err)
	}
	return Plan(ctx, db, js, want, slog.Default(), expected...)
}
