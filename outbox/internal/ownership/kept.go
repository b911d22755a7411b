package ownership

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/streams"
)

// kept tracks messages that were moved but remain in their old stream, because that stream is sealed or denies
// deletion.
type kept struct {
	db      database.DB
	stream  string
	created int64
	moved   []movedSubject
}

// movedSubject records that the messages of a subject pattern have been moved, up to a sequence number.
type movedSubject struct {
	Subject string
	Seq     int64
}

const keptSQL = `SELECT subject, seq FROM jetbox.kept_message WHERE stream = $1 AND created = $2`

func readKept(ctx context.Context, db database.DB, from *jetstream.StreamInfo) (*kept, error) {
	k := &kept{db: db, stream: from.Config.Name, created: streams.Incarnation(from).UnixNano()}
	rows, _ := db.Query(ctx, keptSQL, k.stream, k.created) // CollectRows returns the query's error
	var err error
	if k.moved, err = pgx.CollectRows(rows, pgx.RowToStructByPos[movedSubject]); err != nil {
		return nil, fmt.Errorf("look up the messages that were moved from stream %s: %w", k.stream, err)
	}
	return k, nil
}

func (k *kept) has(m *jetstream.RawStreamMsg) bool {
	for _, one := range k.moved {
		if m.Sequence <= uint64(one.Seq) && streams.Covers(one.Subject, m.Subject) {
			return true
		}
	}
	return false
}

const noteKeptSQL = `
INSERT INTO jetbox.kept_message (stream, created, subject, seq) VALUES ($1, $2, $3, $4)
ON CONFLICT (stream, created, subject) DO UPDATE SET seq = excluded.seq`

func (k *kept) note(ctx context.Context, subject string, seq uint64) error {
	return database.Exec(ctx, k.db, "record which messages were moved from stream "+k.stream, noteKeptSQL, k.stream, k.created, subject, int64(seq))
}
