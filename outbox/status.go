package outbox

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/outbox/internal/metrics"
)

// Status summarizes the outbox and its relay.
//
// Deprecated: this exists for the command "jetbox status". It keeps working, but new programs should use the command.
type Status struct {
	Pending            int64         `json:"pending"`              // committed messages that are not yet published
	Estimated          bool          `json:"pending_estimated"`    // Pending is PendingCap, or an upper bound for a backlog
	OldestPending      *time.Time    `json:"oldest_pending"`       // when the oldest of them was inserted; nil: there is none
	OldestPendingAge   time.Duration `json:"-"`                    // by the database's clock
	Published          int64         `json:"published"`            // messages of the newest PendingCap batches of each stream
	LastBatchAt        *time.Time    `json:"last_batch_at"`        // when the newest batch was recorded; nil: there is none
	Scheduled          int64         `json:"scheduled"`            // messages for later, up to PendingCap
	Leader             string        `json:"leader"`               // the owner of the lease; empty: nobody holds it
	Epoch              int64         `json:"epoch"`                // how often the lease changed hands
	PausedUntil        *time.Time    `json:"paused_until"`         // set while an operator keeps the relay from publishing
	PublishedPerSecond float64       `json:"published_per_second"` // the mean of the last minute
}

// PendingCap bounds what ReadStatus counts, so that it stays cheap at any backlog and any history.
//
// Deprecated: this exists for the command "jetbox status". It keeps working, but new programs should use the command.
const PendingCap = metrics.CountedAtMost

// statusSQL judges the lease by when its snapshot was taken: on a busy machine, it may have run out when it is read.
const statusSQL = metrics.UnsentSQL + `
SELECT lag.*,
	(SELECT coalesce(sum(n), 0) FROM newest),
	(SELECT max(published_at) FROM newest),
	(SELECT count(*) FROM (SELECT FROM jetbox.scheduled LIMIT @cap) s),
	coalesce((SELECT owner FROM jetbox.relay_lease WHERE greatest(expires_at, rests_until) > statement_timestamp()), ''),
	coalesce((SELECT epoch FROM jetbox.relay_lease), 0),
	(SELECT paused_until FROM jetbox.relay_lease WHERE paused_until > statement_timestamp()),
	(SELECT coalesce(sum(n), 0) / 60.0 FROM newest WHERE published_at > clock_timestamp() - interval '1 minute')::float8
FROM lag`

// ReadStatus reads the outbox's status, quickly at any backlog and history.
//
// Deprecated: this exists for the command "jetbox status". It keeps working, but new programs should use the command.
func ReadStatus(ctx context.Context, db *pgx.Conn) (s Status, err error) {
	err = metrics.Ask(ctx, db, statusSQL, &s.Pending, &s.Estimated, &s.OldestPending, &s.OldestPendingAge, &s.Published, &s.LastBatchAt,
		&s.Scheduled, &s.Leader, &s.Epoch, &s.PausedUntil, &s.PublishedPerSecond)
	if err != nil {
		return Status{}, fmt.Errorf("outbox: read the status: %w", err)
	}
	return s, nil
}
