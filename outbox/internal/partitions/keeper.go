package partitions

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/nats/streamplan"
)

// Keeper truncates the partitions whose messages are published and older than the retention, and prunes the ledger.
// Unfinished messages stay in their partition. TRUNCATE leaves no dead tuples, and never locks the partition that is being filled.
type Keeper struct {
	conn      *pgx.Conn
	retention time.Duration
	crowd     int64 // the minimum size in bytes for truncating a partition early when the partition ring is full
	log       *slog.Logger

	scan   *scan           // the partition that is being searched for stragglers, or nil
	visits [children]visit // the latest completed search of each partition
}

// visit is the result of searching a partition for stragglers.
type visit struct {
	lap       int64
	at        time.Time
	compacted bool // the partition contains only stragglers
	kept      int
}

// NewKeeper returns a keeper that leaves finished messages in the outbox for the retention period.
func NewKeeper(conn *pgx.Conn, retention time.Duration, log *slog.Logger) *Keeper {
	return &Keeper{conn: conn, retention: retention, crowd: crowd, log: log}
}

// crowd is the size in bytes above which a partition is worth truncating early. A full partition is larger than this,
// even with the smallest messages. A smaller partition takes little space, because most of its ids were skipped.
const crowd = 1 << 30

// Tidy truncates old partitions, moves on to the next partition when there is little traffic, and prunes the ledger.
// Searching a large partition takes several calls, so that it does not delay the relay's other tasks. If more is true,
// the caller should call Tidy again soon.
func (r *Keeper) Tidy(ctx context.Context, find Finder) (more bool, err error) {
	last, err := NewestID(ctx, r.conn)
	if err != nil {
		return false, err
	}
	live, oldest := Lap(last), Lap(FirstInRing(last))
	from := oldest
	if r.scan != nil && r.scan.lap >= oldest {
		from = r.scan.lap
	}
	for lap := from; lap < live; lap++ {
		// The oldest partition in the ring is the next one to be filled. If more than seven partitions are filled within one
		// retention period, the oldest partition must be truncated before its retention has passed.
		crowded := lap == live-children+1 && last&(1<<lapBits-1) > 1<<(lapBits-2)
		if err := r.clean(ctx, lap, crowded, find); err != nil {
			return false, fmt.Errorf("truncate partition %d: %w", lap%children, err)
		}
		if r.scan != nil {
			return true, nil
		}
	}
	next := r.visits[(live+1)%children]
	return false, errors.Join(
		database.Exec(ctx, r.conn, "advance to the next partition", fmt.Sprintf(moveOnSQL, (live+1)%children), pgx.StrictNamedArgs{
			"first": live << lapBits, "next": (live + 1) << lapBits, "age": r.retention / 4, "compacted": next.compacted && next.lap == live-children+1,
		}),
		database.Exec(ctx, r.conn, "prune the ledger", pruneSQL, r.retention),
		database.Exec(ctx, r.conn, "prune past positions", prunePastSQL, r.retention))
}

// expiredSQL returns the size of a partition, and whether its retention has passed. The retention has passed if a
// message from a later partition was published more than the retention period ago. An idle system has no such message.
// There, the retention counts as passed once nothing has been published for at least two weeks, which is the inbox's
// default retention. This allows stragglers to become dead letters in an idle system too.
//
// On a stream that is not a work queue, the relay must also have compared the partition's messages with the inbox of
// every active consumer. Work queues need no such condition, because their unfinished messages are kept as stragglers.
const expiredSQL = streamplan.LedgerStreamsSQL + `
SELECT pg_relation_size('jetbox.outbox_%d'),
	(EXISTS (SELECT FROM jetbox.relay_batch WHERE last_id > $1 AND published_at < now() - $2::interval)
		OR NOT EXISTS (SELECT FROM streams s WHERE now() - greatest($2::interval, '14 days') <= (
			SELECT b.published_at FROM jetbox.relay_batch b WHERE b.stream = s.stream AND b.last_id IS NOT NULL ORDER BY b.last_id DESC LIMIT 1)))
	AND NOT EXISTS (
		SELECT FROM jetbox.consumer c JOIN jetbox.relay_batch b ON b.stream = c.stream AND b.seq > coalesce(c.confirmed, 0)
		WHERE c.seen_at > now() - greatest($2::interval, '1 day') AND b.first_id <= $1 AND c.queue IS NOT TRUE)`

// clean does the next step of truncating the partition of the given cycle. It leaves r.scan set if there is another
// step.
func (r *Keeper) clean(ctx context.Context, lap int64, crowded bool, find Finder) error {
	s := r.scan
	r.scan = nil
	before := r.visits[lap%children]
	if before.lap == lap && time.Since(before.at) < min(r.retention, time.Hour) {
		return nil // the partition's stragglers were checked recently
	}
	var size int64
	var expired bool
	if err := r.conn.QueryRow(ctx, fmt.Sprintf(expiredSQL, lap%children), LastID(lap), r.retention).Scan(&size, &expired); err != nil {
		return fmt.Errorf("check the partition's age: %w", err)
	}
	if size == 0 || !expired && (!crowded || size < r.crowd) {
		return nil
	}
	var err error
	if s == nil || s.lap != lap {
		if s, err = r.beginScan(ctx, lap); s == nil {
			return err
		}
	}
	if err := s.advance(ctx, find); errors.Is(err, ErrTooEarly) {
		return nil
	} else if err != nil {
		return err
	}
	switch {
	case s.overflows():
		r.visits[lap%children] = visit{lap: lap, at: time.Now()}
		r.log.LogAttrs(ctx, slog.LevelWarn, "the outbox is growing because an old partition still holds a large backlog of unfinished jobs; "+
			"run jetbox status to see why they are waiting", slog.Int64("partition", lap%children))
	case !s.done():
		r.scan = s
	case before.lap == lap && before.compacted && before.kept == len(s.stragglers):
		r.visits[lap%children].at = time.Now() // there is nothing to remove
	default:
		return r.finish(ctx, s, expired)
	}
	return nil
}

// finish truncates a partition that has been searched for stragglers, unless the partition is in use.
func (r *Keeper) finish(ctx context.Context, s *scan, expired bool) error {
	truncated, err := r.truncate(ctx, s)
	if !truncated {
		return err
	}
	child := s.lap % children
	if len(s.stragglers) > 0 {
		r.visits[child] = visit{lap: s.lap, at: time.Now(), compacted: true, kept: len(s.stragglers)}
	}
	level, text := slog.LevelInfo, "outbox partition truncated"
	if !expired {
		level, text = slog.LevelWarn, "the outbox is full, so a partition was truncated before the end of its retention"
	}
	r.log.LogAttrs(ctx, level, text, slog.Int64("partition", child), slog.Int("unfinished_messages_kept", len(s.stragglers)))
	return nil
}

// moveOnSQL advances the id sequence to the next partition when the live partition holds messages older than a quarter
// of the retention. Without this, an outbox with little traffic would never fill a partition, and so would not be
// truncated.
//
// The statement does nothing if the sequence is already close to the next partition, because concurrent nextval calls
// could pass the new value before it is set. It also does nothing unless the next partition is empty except for
// stragglers. Otherwise the old rows in that partition would stay for another rotation of the partition ring.
const moveOnSQL = `
SELECT setval('jetbox.outbox_id_seq', @next, false)
FROM jetbox.outbox_id_seq
WHERE last_value < @next - (1 << 20)
	AND (@compacted OR pg_relation_size('jetbox.outbox_%d') = 0)
	AND EXISTS (SELECT FROM jetbox.relay_batch
		WHERE last_id >= @first AND published_at < now() - @age::interval)`

// pruneSQL deletes ledger rows that are older than twice the retention. Newer rows are kept, because a replay could
// start from any of them. The statement always keeps the newest row of each stream, and examines a bounded number of
// rows per stream.
const pruneSQL = streamplan.LedgerStreamsSQL + `
DELETE FROM jetbox.relay_batch
WHERE (stream, seq) IN (SELECT old.stream, old.seq FROM streams s CROSS JOIN LATERAL (
		SELECT b.stream, b.seq FROM jetbox.relay_batch b WHERE b.stream = s.stream ORDER BY b.seq LIMIT 50000) old
	WHERE old.seq < (SELECT max(b.seq) FROM jetbox.relay_batch b WHERE b.stream = s.stream))
	AND published_at < now() - 2 * $1::interval`

const prunePastSQL = `DELETE FROM jetbox.past_position WHERE changed_at < now() - greatest(2 * $1::interval, '1 day')`
