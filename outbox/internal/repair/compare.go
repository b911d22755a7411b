package repair

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/outbox/internal/metrics"
)

// The relay compares what it published with the inbox of each consumer that has one in this database, and enqueues
// again what is gone without a trace. That finds every loss that no sequence shows: a purge, a stream that another
// publisher has filled up again, and effects that a failover or a restore of Postgres has taken back.
//
// It looks only at what the consumer says is settled, so a slow worker is never mistaken for a loss. How far it has
// compared is in the database, which goes back in time together with the inbox.

// confirmed is a consumer and how far its inbox was compared.
type confirmed struct {
	Stream, Name string
	UpTo         *int64   `db:"confirmed"` // batch
	Filters      []string // of the consumer then; nil: not known
	Done         bool     // all that was published is compared
	Took         *string  // the pattern of its subjects, of a stream that jetbox.yaml no longer names
}

// consumersSQL leaves out a consumer that no worker has worked for since the retention began. A work queue that
// jetbox.yaml no longer names is compared as a whole: it may not have had a consumer yet.
const consumersSQL = `
SELECT c.stream, c.name, c.confirmed, c.filters,
	f.name IS NOT NULL OR c.confirmed IS NOT DISTINCT FROM (SELECT coalesce(max(b.seq), 0) FROM jetbox.relay_batch b WHERE b.stream = c.stream) AS done,
	f.takes AS took
FROM jetbox.consumer c LEFT JOIN jetbox.former_stream f ON f.name = c.stream
WHERE c.seen_at > now() - greatest($1::interval, '1 day')
	AND (NOT f.queue OR f.name IS NULL AND c.stream IN (SELECT name FROM jetbox.relay_stream))
UNION ALL
SELECT name, '', confirmed, NULL, true, takes FROM jetbox.former_stream WHERE queue IS DISTINCT FROM false`

// Comparison compares what the relay has published with the inboxes.
type Comparison struct {
	Conn      *pgx.Conn
	JS        jetstream.JetStream
	Retention time.Duration // of the outbox
	Grace     time.Duration // how old a published message is at least
	Log       *slog.Logger
	Metrics   *metrics.Relay
	Complete  bool // no message is left to be looked for in an inbox
}

// Run compares what is new of every consumer.
func (c *Comparison) Run(ctx context.Context) error {
	consumers, err := database.Collect[confirmed](ctx, c.Conn, "confirm: list consumers", consumersSQL, c.Retention)
	if err != nil {
		return err
	}
	c.Complete = !slices.ContainsFunc(consumers, func(of confirmed) bool { return !of.Done })
	for _, of := range consumers { // one that is done, too: its worker may have more subjects now
		if failed := c.consumer(ctx, of); failed != nil { // it holds up no other
			err = errors.Join(err, fmt.Errorf("confirm consumer %s of stream %s: %w", of.Name, of.Stream, failed))
		}
	}
	return err
}

// maxRounds keeps one check short; the next goes on where it ends.
const maxRounds = 20

func (c *Comparison) consumer(ctx context.Context, of confirmed) error {
	for range maxRounds {
		entries, err := database.Collect[entry](ctx, c.Conn, "read ledger", entriesSQL, of.Stream, of.UpTo, c.Grace)
		if err != nil {
			return err
		}
		s, err := c.settled(ctx, of)
		gone := errors.Is(err, jetstream.ErrStreamNotFound)
		switch {
		case of.Took != nil && !gone:
			return nil // the stream exists, and its messages are moved
		case of.Took != nil:
			s = of.former()
		case gone, errors.Is(err, jetstream.ErrConsumerNotFound):
			return nil // a worker is about to make the consumer, or the relay the stream
		case err != nil:
			return err
		case of.UpTo == nil, streams.Gained(of.Filters, s.filters): // it never goes back for what it has passed over
			c.Complete = false
			return database.Exec(ctx, c.Conn, "begin", beginSQL, of.Stream, of.Name, streams.Incarnation(s.stream).UnixNano(), int64(s.stream.State.FirstSeq),
				s.filters, s.stream.Config.Retention == jetstream.InterestPolicy)
		}
		if n := slices.IndexFunc(entries, func(e entry) bool { return e.StreamSeq > s.upTo && streams.IsOf(s.stream, e.Created) }); n >= 0 {
			entries = entries[:n]
		}
		if len(entries) == 0 {
			return nil
		}
		if err := c.compare(ctx, of, entries, s); err != nil {
			return err
		}
		of.UpTo = &entries[len(entries)-1].Seq
	}
	return nil
}

// former is for a stream that jetbox.yaml no longer names, and that somebody has removed: all that it had is settled.
func (c confirmed) former() settled {
	s := settled{stream: &jetstream.StreamInfo{}, filters: c.Filters, had: c.Took, upTo: math.MaxInt64}
	if c.Name == "" {
		s.stream.Config.Retention = jetstream.WorkQueuePolicy
	}
	return s
}

// settled is the part of a stream that a consumer has finished: its subjects' messages up to a sequence.
type settled struct {
	stream  *jetstream.StreamInfo
	filters []string
	upTo    int64
	had     *string // the pattern of the stream's subjects, if they are not those of stream
}

func (c *Comparison) settled(ctx context.Context, of confirmed) (s settled, err error) {
	stream, err := streams.Info(ctx, c.JS, of.Stream)
	if err != nil {
		return s, err
	}
	consumer, err := c.JS.Consumer(ctx, of.Stream, of.Name)
	if err != nil {
		return s, err
	}
	info := consumer.CachedInfo()
	// A server that is starting answers with zeros, and names no cluster, before it knows the consumer's state.
	if info.Cluster == nil && stream.Cluster != nil && stream.Cluster.Name != "" || info.Cluster != nil && info.Cluster.Leader == "" {
		return s, streams.ErrNoLeader
	}
	s = settled{stream: stream, filters: streams.Filters(info.Config), upTo: int64(info.AckFloor.Stream)}
	if info.NumPending == 0 && info.NumAckPending == 0 {
		s.upTo = math.MaxInt64 // the floor stands at the last message that the consumer takes
	}
	return s, nil
}

// beginSQL begins with what the stream still holds: what it held before is not for this consumer. An interest stream
// holds nothing from before the consumer. What is not yet compared stays so.
const beginSQL = `
UPDATE jetbox.consumer SET filters = $5, confirmed = least(confirmed, (
	SELECT coalesce(max(seq), 0) FROM jetbox.relay_batch WHERE stream = $1 AND (stream_created = $3 AND stream_seq < $4 OR $6)))
WHERE stream = $1 AND name = $2`

// entriesSQL lists the next rows of the ledger, up to the first that is too young to compare. One that lies in the future is not: the clock was
// set back. Rows over which the relay went back after a loss are empty here: it publishes again what has not ended, and later rows have
// that. The relay reads them before it asks the consumer: a later message may still be on its way.
const entriesSQL = `
SELECT seq, NOT again AND seq > coalesce(lag(seq) OVER (ORDER BY seq), $2, 0) + 1 AS after_gap,
	CASE WHEN again THEN 0 ELSE coalesce(first_id, 0) END AS first, coalesce(last_id, 0) AS last, coalesce(stream_created, 0) AS created,
	CASE WHEN again THEN 0 ELSE coalesce(stream_seq, 0) END AS stream_seq, pos_id IS NOT NULL AS in_window, clock_timestamp() - published_at AS age
FROM (
	SELECT b.*, bool_and(published_at NOT BETWEEN clock_timestamp() - $3::interval AND clock_timestamp()) OVER (ORDER BY seq) AS old,
		EXISTS (SELECT FROM jetbox.relay_batch r WHERE r.stream = $1 AND r.seq > b.seq AND r.rewound_to < b.seq AND r.lost_until IS NOT NULL) AS again
	FROM (SELECT * FROM jetbox.relay_batch WHERE stream = $1 AND seq > coalesce($2, 0) ORDER BY seq LIMIT 50) b) b
WHERE old ORDER BY seq`

// entry is a row of the ledger: a batch that was published.
type entry struct {
	Seq, First, Last, Created, StreamSeq int64
	InWindow                             bool
	AfterGap                             bool // the preceding ledger rows were pruned before they were compared
	Age                                  time.Duration
}

// confirmedSQL notes the place of a consumer, or that of a former work queue, which has no name for one.
const confirmedSQL = `
WITH former AS (UPDATE jetbox.former_stream SET confirmed = $3 WHERE name = $1 AND $2 = '')
UPDATE jetbox.consumer
SET confirmed = $3, filters = $5, resent = resent + $4, resent_at = CASE WHEN $4 > 0 THEN clock_timestamp() ELSE resent_at END
WHERE stream = $1 AND name = $2`

// compare moves the place of a consumer behind entries, and enqueues again what they have lost.
func (c *Comparison) compare(ctx context.Context, of confirmed, entries []entry, s settled) error {
	resent := 0
	err := pgx.BeginFunc(ctx, c.Conn, func(tx pgx.Tx) error {
		// A migration goes first: in a deadlock with it, Postgres would end one of the two after a second.
		if _, err := tx.Exec(ctx, database.ByIndexSQL+`; SET LOCAL lock_timeout = '500ms'`); err != nil {
			return err
		}
		for _, e := range entries {
			n, err := resend(ctx, tx, of, e, s)
			if err != nil {
				return err
			}
			resent += n
		}
		return database.Exec(ctx, tx, "note the place", confirmedSQL, of.Stream, of.Name, entries[len(entries)-1].Seq, resent, s.filters)
	})
	if err != nil || resent == 0 {
		return err
	}
	c.Metrics.Resent.Add(float64(resent))
	c.Log.LogAttrs(ctx, slog.LevelError, "messages were published and are gone, and this consumer has not processed them: publishing them again",
		slog.String("stream", of.Stream), slog.String("consumer", of.Name), slog.Int("messages", resent))
	return nil
}

// resendSQL enqueues the current rows of a batch again if the consumer has not finished their messages. On a work queue, any consumer
// may have finished a message. Nearly all messages are done, which a single index lookup shows, so jetbox.ends is called only for the
// rest. Messages that are older than the inbox's retention are enqueued too, and a worker turns them into dead letters.
//
// The new row gets at least the created_at of the lost row, even if the clock was set back, because currentSQL compares that with turn_at.
const (
	resendSQL = `
WITH before AS (
	SELECT coalesce(prev_snap, snap) AS snap FROM jetbox.relay_batch WHERE stream = @stream AND seq = @seq - 1
), open AS MATERIALIZED (
	SELECT o.*
	FROM jetbox.outbox o, jetbox.relay_batch b
	WHERE b.stream = @stream AND b.seq = @seq
		AND o.id BETWEEN @first AND @last
		AND NOT EXISTS (SELECT FROM jetbox.inbox i WHERE i.message_id = o.message_id AND (i.consumer = @consumer OR @any))
		AND %s
), ended AS MATERIALIZED (
	SELECT e.id FROM jetbox.ends(ARRAY (SELECT message_id FROM open), CASE WHEN NOT @any THEN ARRAY[@consumer, '$relay'] END) e WHERE e.ended_as <> 'forgotten'
)
INSERT INTO jetbox.outbox (message_id, subject, key, headers, payload, payload_bytes, content_type, resend, turn, created_at)
SELECT message_id, subject, key, headers, payload, payload_bytes, content_type, true, turn, greatest(clock_timestamp(), created_at)
FROM open o WHERE subject ~ @has AND subject ~ @takes AND message_id NOT IN (SELECT id FROM ended) AND ` + currentSQL + `
ORDER BY id`
	// The index on xid finds the rows of one poll: those of transactions that have ended since the batch before.
	ofPollSQL = `jetbox.covers(b.snap, b.prev_snap, b.pos_id, o.id, o.xid)
		AND (o.xid >= coalesce((SELECT pg_snapshot_xmax(snap) FROM before), '0') AND o.xid < pg_snapshot_xmax(b.snap)
			OR o.xid = ANY (ARRAY (SELECT pg_snapshot_xip(snap) FROM before)))`
	// A window may have millions of rows, and each batch has those of some ids. The functions keep the planner from the
	// index on xid, which would find the whole window for each batch.
	ofWindowSQL = `pg_visible_in_snapshot(o.xid, b.snap) AND NOT pg_visible_in_snapshot(o.xid, b.prev_snap)`
)

// resend enqueues again what is gone of b: it goes the usual way from there.
func resend(ctx context.Context, tx pgx.Tx, of confirmed, e entry, s settled) (n int, err error) {
	maxAge, queue := s.stream.Config.MaxAge, s.stream.Config.Retention == jetstream.WorkQueuePolicy
	if e.AfterGap && queue { // the entry also stands for the pruned batches, whose stragglers are still in the outbox
		e.First, e.Last, e.InWindow = 1, math.MaxInt64, false
	}
	if e.First == 0 || maxAge > 0 && e.Age > maxAge-time.Second { // what the stream has dropped by its age is no loss
		return 0, nil
	}
	rows := ofPollSQL
	if e.InWindow {
		rows = ofWindowSQL
	}
	takes := s.filters
	if len(takes) == 0 {
		takes = []string{">"}
	}
	has := streams.Pattern(streams.Carried(s.stream.Config))
	if s.had != nil {
		has = *s.had
	}
	tag, err := tx.Exec(ctx, fmt.Sprintf(resendSQL, rows), pgx.StrictNamedArgs{
		"stream": of.Stream, "seq": e.Seq, "first": e.First, "last": e.Last, "consumer": of.Name,
		"any": queue, "has": has, "takes": streams.Pattern(takes),
	})
	if err != nil {
		return 0, fmt.Errorf("compare with inbox: %w", err)
	}
	return int(tag.RowsAffected()), nil
}
