package ownership

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/job/wildcard"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/outbox/internal/ledger"
	"github.com/jetboxhq/jetbox/outbox/internal/records"
)

// Suppose that jetbox.yaml assigns a subject to another stream, and Postgres is then restored from an earlier backup.
// Some messages that are unfinished in the backup have since been moved to the new stream and processed there. Their
// effects are lost, but the ledger says that the old stream still has them. The relay detects this and republishes the
// unfinished messages.

// knownSQL returns a stream's subjects as the database knows them, or no row if the stream is unknown. A stream that
// was recreated while the relay was running appears only in the ledger. If no stream has been recorded yet, as after an
// upgrade, every stream counts as known with its current subjects.
const knownSQL = `
SELECT subjects FROM jetbox.known_stream WHERE created = $2
UNION ALL
SELECT $3::text[] WHERE NOT EXISTS (SELECT FROM jetbox.known_stream)
	OR $2 = (SELECT b.stream_created FROM jetbox.relay_batch b WHERE b.stream = $1 AND b.stream_created IS NOT NULL ORDER BY b.seq DESC LIMIT 1)
LIMIT 1`

// recall finds the streams that got their subjects after the point in time to which the database has been restored. For
// each such stream, it rewinds the relay to the beginning of the outbox. It must run before the relay changes the
// streams.
func (o *Owner) recall(ctx context.Context, db database.DB, want []jetstream.StreamConfig) error {
	for _, s := range want {
		info := o.look(ctx, s.Name)
		if info == nil || info.State.LastSeq == 0 || !streams.OwnerOf(s).Has(info.Config.Metadata) {
			continue
		}
		has := records.State{Created: streams.Incarnation(info), LastSeq: info.State.LastSeq}
		var before []string
		err := db.QueryRow(ctx, knownSQL, s.Name, has.Created.UnixNano(), info.Config.Subjects).Scan(&before)
		if err != nil && !errors.Is(err, pgx.ErrNoRows) {
			return fmt.Errorf("read the previous subjects of stream %s: %w", s.Name, err)
		}
		before = append(before, streams.Nowhere(s.Name)) // the placeholder subject of an undeclared stream
		if err == nil && !(streams.GivenByRelay(info.Config) && wildcard.Gained(before, info.Config.Subjects)) {
			continue
		}
		o.Log.LogAttrs(ctx, slog.LevelError, "Postgres was restored to a time before this stream had its subjects, so unfinished "+
			"jobs are being republished",
			slog.String("stream", s.Name))
		if err := ledger.GoBack(ctx, db, s.Name, 0, "the database was restored to a time before this stream had its subjects", has); err != nil {
			return err
		}
	}
	return nil
}

const noteKnownSQL = `INSERT INTO jetbox.known_stream AS k VALUES ($1, $2) ON CONFLICT (created) DO UPDATE SET subjects = excluded.subjects WHERE k.subjects <> excluded.subjects`

// noteKnown records which subjects the relay has assigned to each stream.
func (o *Owner) noteKnown(ctx context.Context, db database.DB, want []jetstream.StreamConfig) error {
	for _, s := range want {
		info := o.look(ctx, s.Name)
		if info == nil {
			continue
		}
		err := database.Exec(ctx, db, "record the subjects of stream "+s.Name, noteKnownSQL, streams.Incarnation(info).UnixNano(), info.Config.Subjects)
		if err != nil {
			return err
		}
	}
	return nil
}

// look returns a stream's info, or nil if the stream is unavailable or does not exist. The stream's pipeline reports
// the error.
func (o *Owner) look(ctx context.Context, name string) *jetstream.StreamInfo {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	info, _ := streams.Info(ctx, o.JS, name)
	return info
}
