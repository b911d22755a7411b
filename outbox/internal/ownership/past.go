package ownership

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/outbox/internal/partitions"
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
	if err := db.QueryRow(ctx, markSQL, names(want)).Scan(&owner.Installation, &owner.Place, &before); err != nil {
		return nil, fmt.Errorf("read the database's identity: %w", err)
	}
	marked := make([]jetstream.StreamConfig, len(want))
	for i, s := range want {
		marked[i] = streams.For(owner, before[i], s)
	}
	return marked, nil
}

func names(list []jetstream.StreamConfig) []string {
	names := make([]string, len(list))
	for i, s := range list {
		names[i] = s.Name
	}
	return names
}

// past holds two kinds of streams that jetbox.yaml does not declare: streams that appear in the ledger, and streams
// that have a subject of a declared stream. The second kind is needed because a failover or restore can lose recent
// transactions, so the ledger may lack a stream that the relay created.
type past struct {
	owner  streams.Owner
	ledger []string
	list   []*jetstream.StreamInfo
	silent error // the errors of streams that did not respond
}

const pastStreamsSQL = partitions.StreamsSQL + `
SELECT o.installation, o.place, coalesce((SELECT array_agg(stream) FROM streams WHERE stream <> ALL ($1::text[])), '{}')
FROM jetbox.owner() o`

func pastStreams(ctx context.Context, conn *pgx.Conn, js jetstream.JetStream, want []jetstream.StreamConfig, log *slog.Logger) (p past, err error) {
	if err := conn.QueryRow(ctx, pastStreamsSQL, names(want)).Scan(&p.owner.Installation, &p.owner.Place, &p.ledger); err != nil {
		return p, fmt.Errorf("list the undeclared streams: %w", err)
	}
	quickly, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	holders, err := streams.Holders(quickly, js, want)
	if err != nil {
		// The relay may not be permitted to list streams. The error is not fatal, because the list is needed only if
		// NATS rejects a stream.
		log.LogAttrs(ctx, slog.LevelDebug, "could not check whether other streams have the subjects that jetbox.yaml declares", slog.Any("error", err))
	}
	all := slices.Concat(p.ledger, holders)
	slices.Sort(all)
	for _, name := range slices.Compact(all) {
		info, err := streams.Info(ctx, js, name)
		switch {
		case errors.Is(err, jetstream.ErrStreamNotFound):
		case err != nil: // one unavailable stream must not block the other streams
			p.silent = errors.Join(p.silent, err)
			log.LogAttrs(ctx, slog.LevelWarn, "a stream that is not declared in jetbox.yaml is unavailable", slog.Any("error", err))
		default:
			p.list = append(p.list, info)
		}
	}
	return p, nil
}

// inTheWay returns the undeclared streams that have subjects of declared streams. It returns an error for each such
// stream that jetbox may not change.
func (p past) inTheWay(want []jetstream.StreamConfig) (list []jetstream.StreamConfig, err error) {
	for _, info := range p.list {
		name := info.Config.Name
		at := slices.IndexFunc(want, func(s jetstream.StreamConfig) bool { return streams.Overlap(s.Subjects, info.Config.Subjects) })
		if at < 0 {
			continue
		}
		known, other := slices.Contains(p.ledger, name), p.owner.Other(info.Config.Metadata)
		switch to := want[at].Name; {
		case other != "":
			err = errors.Join(err, fmt.Errorf("%w: stream %s has subjects that jetbox.yaml assigns to %s, and it belongs to the "+
				"outbox of %s: give %s different subjects",
				streams.ErrConfig, name, to, other, to))
		case p.owner.Has(info.Config.Metadata), known && info.Config.Metadata[streams.MadeBy] != "":
			list = append(list, info.Config)
		case known:
			err = errors.Join(err, fmt.Errorf("%[1]w: stream %[2]s has subjects that jetbox.yaml assigns to %[3]s, and its owner is "+
				"unknown. Remove the subjects from it: nats stream edit %[2]s --subjects=%[4]s. The relay then moves its messages",
				streams.ErrConfig, name, to, streams.Nowhere(name)))
		default:
			err = errors.Join(err, fmt.Errorf("%[1]w: stream %[2]s has subjects that jetbox.yaml assigns to %[3]s, and is unknown "+
				"to this database: declare %[2]s under streams in jetbox.yaml, or give %[3]s different subjects", streams.ErrConfig, name, to))
		}
	}
	return list, err
}

// Plan describes the changes that a relay would make in NATS if it became the leader with the stream configuration
// "want". It returns one line per change. It omits the streams named in "expected", which the current leader is about
// to create. The error describes any configuration that such a relay would reject.
func Plan(ctx context.Context, db *pgx.Conn, js jetstream.JetStream, want []jetstream.StreamConfig, log *slog.Logger, expected ...string) ([]string, error) {
	changes, wrong := streams.Plan(ctx, js, want, expected...)
	past, err := pastStreams(ctx, db, js, want, log)
	if err != nil {
		return changes, errors.Join(wrong, err)
	}
	others, err := past.inTheWay(want)
	for _, cfg := range others {
		changes = append(changes, fmt.Sprintf("removes the subjects from stream %s, which is no longer in jetbox.yaml, moves its "+
			"messages, and deletes it once it is empty", cfg.Name))
	}
	return changes, errors.Join(wrong, err)
}
