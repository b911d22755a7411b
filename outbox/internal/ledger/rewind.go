package ledger

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/tables/control"
	"github.com/jetboxhq/jetbox/outbox/internal/records"
)

// ErrRewound stops a pipeline whose position no longer matches the ledger, because the relay was rewound.
var ErrRewound = errors.New("the relay was rewound to republish jobs")

// GoBack rewinds a stream that has lost messages to row target of its ledger. The argument "has" describes the stream's
// current state.
func GoBack(ctx context.Context, db database.DB, stream string, target int64, reason string, has records.State) error {
	return control.RewindAfterLoss(ctx, db, stream, target, reason, has.Created, has.LastSeq)
}

const lostUntilSQL = `
SELECT coalesce(lost_until::text, '') FROM jetbox.relay_batch
WHERE stream = $1 AND rewound_to IS NOT NULL ORDER BY seq DESC LIMIT 1`

// LostUntil returns the snapshot up to which the relay is republishing lost messages. The result is empty if the relay
// has never been rewound, or if its latest rewind was not caused by lost messages.
func (l *Ledger) LostUntil(ctx context.Context) (snap string, err error) {
	err = l.Conn.QueryRow(ctx, lostUntilSQL, l.Stream).Scan(&snap)
	if err != nil && !errors.Is(err, pgx.ErrNoRows) {
		return "", fmt.Errorf("read the latest rewind: %w", err)
	}
	return snap, nil
}
