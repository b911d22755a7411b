package repair

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/job/wildcard"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
)

// ofDroppedSQL finds the outbox rows that are before the comparison's checkpoint, and whose messages no worker has attempted.
const ofDroppedSQL = `jetbox.covers(b.snap, b.prev_snap, b.pos_id, o.id, o.xid) AND o.subject ~ @has AND o.subject ~ @takes
		AND NOT EXISTS (SELECT FROM jetbox.failed_attempt f WHERE f.message_id = o.message_id OFFSET 0)`

// resendDropped is called when a consumer has gained subjects. It republishes the messages that an interest stream dropped while
// the consumer was not subscribed to those subjects: the consumer's overdue retries, and the unfinished messages on subjects that no
// other consumer receives.
func (c *Comparison) resendDropped(ctx context.Context, of confirmed, s settled) error {
	if s.stream.Config.Retention != jetstream.InterestPolicy || len(of.Filters) == 0 {
		return nil
	}
	taken, err := c.subjectsOfOthers(ctx, of)
	if err != nil {
		return err
	}
	if err := database.Exec(ctx, c.Conn, "republish overdue retries", `SELECT jetbox.resend_retries($1, $2, $3)`, of.Name, of.Filters, s.filters); err != nil {
		return err
	}
	takes := "^(?!" + wildcard.Pattern(append(taken, of.Filters...)) + ")"
	if len(s.filters) > 0 {
		takes += wildcard.Pattern(s.filters)
	}
	tag, err := c.Conn.Exec(ctx, fmt.Sprintf(resendSQL, ofDroppedSQL), pgx.StrictNamedArgs{
		"stream": of.Stream, "seq": of.UpTo, "before": nil, "first": 1, "last": int64(math.MaxInt64), "consumer": of.Name,
		"moved_later": "", "any": true, "has": wildcard.Pattern(streams.Carried(s.stream.Config)), "takes": takes,
	})
	if err != nil {
		return fmt.Errorf("republish the messages that had no consumer: %w", err)
	}
	if n := tag.RowsAffected(); n > 0 {
		c.Metrics.Resent.Add(float64(n))
		c.Log.LogAttrs(ctx, slog.LevelWarn, "an interest stream dropped messages while their subject had no consumer, so they are being republished",
			slog.String("stream", of.Stream), slog.String("consumer", of.Name), slog.Int64("messages", n))
	}
	return nil
}

// subjectsOfOthers returns the subjects of the stream's other consumers.
func (c *Comparison) subjectsOfOthers(ctx context.Context, of confirmed) ([]string, error) {
	stream, err := c.JS.Stream(ctx, of.Stream)
	if err != nil || stream.CachedInfo().State.Consumers <= 1 {
		return nil, err
	}
	consumers, err := streams.ConsumerSubjects(ctx, stream)
	if err != nil {
		return []string{">"}, ctx.Err() // the relay may lack the permission to list consumers, so assume that they receive everything
	}
	delete(consumers, of.Name)
	return slices.Concat(slices.Collect(maps.Values(consumers))...), nil
}
