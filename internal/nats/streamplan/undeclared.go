package streamplan

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/job/wildcard"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
)

// Undeclared holds two kinds of streams that jetbox.yaml does not declare: streams that appear in the ledger, and streams
// that have a subject of a declared stream. The second kind is needed because a failover or restore can lose recent
// transactions, so the ledger may lack a stream that the relay created.
type Undeclared struct {
	Owner       streams.Owner
	ledger      []string
	List        []*jetstream.StreamInfo
	Unavailable error // the errors of streams that did not respond
}

// LedgerStreamsSQL is a WITH clause that lists the streams in the ledger, using a skip scan of the primary key.
const LedgerStreamsSQL = `
WITH RECURSIVE streams AS (
	SELECT min(stream) AS stream FROM jetbox.relay_batch
	UNION ALL
	SELECT (SELECT min(b.stream) FROM jetbox.relay_batch b WHERE b.stream > s.stream) FROM streams s WHERE s.stream IS NOT NULL
)`

const undeclaredSQL = LedgerStreamsSQL + `
SELECT o.installation, o.place, coalesce((SELECT array_agg(stream) FROM streams WHERE stream <> ALL ($1::text[])), '{}')
FROM jetbox.owner() o`

// FindUndeclared looks up the undeclared streams in NATS. The argument "want" lists the declared streams.
func FindUndeclared(ctx context.Context, conn *pgx.Conn, js jetstream.JetStream, want []jetstream.StreamConfig, log *slog.Logger) (p Undeclared, err error) {
	if err := conn.QueryRow(ctx, undeclaredSQL, Names(want)).Scan(&p.Owner.Installation, &p.Owner.Place, &p.ledger); err != nil {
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
			p.Unavailable = errors.Join(p.Unavailable, err)
			log.LogAttrs(ctx, slog.LevelWarn, "a stream that is not declared in jetbox.yaml is unavailable", slog.Any("error", err))
		default:
			p.List = append(p.List, info)
		}
	}
	return p, nil
}

// Overlapping returns the undeclared streams that share subjects with declared streams. It returns an error for each such
// stream that jetbox may not change.
func (p Undeclared) Overlapping(want []jetstream.StreamConfig) (list []jetstream.StreamConfig, err error) {
	for _, info := range p.List {
		name := info.Config.Name
		at := slices.IndexFunc(want, func(s jetstream.StreamConfig) bool { return wildcard.Overlap(s.Subjects, info.Config.Subjects) })
		if at < 0 {
			continue
		}
		known, other := slices.Contains(p.ledger, name), p.Owner.Other(info.Config.Metadata)
		switch to := want[at].Name; {
		case other != "":
			err = errors.Join(err, fmt.Errorf("%w: stream %s has subjects that jetbox.yaml assigns to %s, and it belongs to the "+
				"outbox of %s: give %s different subjects",
				streams.ErrConfig, name, to, other, to))
		case p.Owner.Has(info.Config.Metadata), known && info.Config.Metadata[streams.MadeBy] != "":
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
