package outbox

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/outbox/internal/subscription"
)

// SubscriptionStatus is what the leader last recorded about a [Subscription].
type SubscriptionStatus struct {
	Stream      string     `json:"stream"`
	Sequence    int64      `json:"sequence"`     // the stream sequence of the last message that was read
	LagMessages int64      `json:"lag_messages"` // the number of unread messages at CheckedAt
	LagSeconds  float64    `json:"lag_seconds"`  // 0 if the subscription is up to date; the lag grows while the subscription is stopped
	CheckedAt   *time.Time `json:"checked_at"`   // nil if no relay has tried to read the stream
	Problem     string     `json:"problem"`      // why the subscription is not reading, or empty
	// GapFrom and GapUntil bound the period in which the events that are missing from the stream were published. Both are
	// nil if no events are missing.
	GapFrom  *time.Time `json:"gap_from"`
	GapUntil *time.Time `json:"gap_until"`
}

// State returns "reading", "gap", "stopped" after an error, "stalled" if the subscription makes no progress without a persistent error,
// or "not running" if no relay has checked the subscription recently.
func (s SubscriptionStatus) State() string {
	switch {
	case s.GapUntil != nil:
		return "gap"
	case s.CheckedAt == nil || time.Since(*s.CheckedAt) > 90*time.Second:
		return "not running"
	case strings.HasPrefix(s.Problem, subscription.Stalled):
		return "stalled"
	case s.Problem != "":
		return "stopped"
	}
	return "reading"
}

// subscriptionsSQL returns the status of each subscription. It allows for the fact that an idle subscription is checked
// only once per minute.
const subscriptionsSQL = `
SELECT stream, sequence, lag AS lag_messages, checked_at, coalesce(problem, '') AS problem,
	CASE WHEN gap_until IS NOT NULL THEN complete_until END AS gap_from, gap_until,
	greatest(0, extract(epoch FROM now() - CASE
		WHEN incarnation = 0 THEN created_at
		WHEN lag > 0 THEN greatest(stored_at, complete_until)
		WHEN problem IS NOT NULL OR checked_at < now() - interval '90 seconds' THEN complete_until END))::float8 AS lag_seconds
FROM jetbox.subscription WHERE declared ORDER BY stream`

// ReadSubscriptions returns the status of each subscription.
func ReadSubscriptions(ctx context.Context, db *pgx.Conn) ([]SubscriptionStatus, error) {
	return database.Collect[SubscriptionStatus](ctx, db, "outbox: read the subscriptions", subscriptionsSQL)
}

// ErrNoGap is returned by [AcceptGap] if there is no such subscription, or if it is not missing any events.
var ErrNoGap = errors.New("outbox: the subscription has no gap")

const acceptGapSQL = `
UPDATE jetbox.subscription SET gap_accepted = true WHERE stream = $1 AND declared AND gap_until IS NOT NULL RETURNING complete_until, gap_until`

// AcceptGap lets the subscription to stream skip its missing events. The subscription resumes within seconds after tx
// has committed. AcceptGap returns the period that is skipped.
func AcceptGap(ctx context.Context, tx pgx.Tx, stream string) (from, until time.Time, err error) {
	err = tx.QueryRow(ctx, acceptGapSQL, stream).Scan(&from, &until)
	if errors.Is(err, pgx.ErrNoRows) {
		return from, until, ErrNoGap
	}
	if err != nil {
		return from, until, fmt.Errorf("outbox: accept the gap: %w", err)
	}
	return from, until, nil
}

// Check returns the reason why s cannot read its stream in js, or nil.
func (s Subscription) Check(ctx context.Context, js jetstream.JetStream) error {
	_, err := subscription.Open(ctx, js, s.Stream, s.Subjects)
	return subscription.Explain(js.Conn(), err)
}
