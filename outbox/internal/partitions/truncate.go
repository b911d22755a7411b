package partitions

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
)

// Straggler is a row that has to survive the truncation of its partition, because its message is unfinished.
type Straggler struct {
	ID    int64
	XID   uint64
	Bytes int64
}

// Finder returns the stragglers in the page range [from, to) of a partition.
type Finder func(ctx context.Context, child int64, from, to uint32) ([]Straggler, error)

// ErrTooEarly is returned by a Finder that does not know yet which streams are work queues. The partition is left for the next
// call of Tidy.
var ErrTooEarly = errors.New("the relay has not opened all streams yet")

const (
	// pagesPerStep is how many pages one step of a search reads. It amounts to 16 MB, or up to 100,000 rows.
	pagesPerStep = 2048
	// These limits apply to the stragglers of one partition. The relay holds the stragglers in memory during a truncation,
	// and readers of the outbox are blocked while it writes them back. The limits keep that delay to about a second. A
	// partition that exceeds them is not truncated until enough of its messages have finished.
	maxStragglers     = 50_000
	maxStragglerBytes = 64 << 20
)

// scan is a search for stragglers in the partition of one cycle.
type scan struct {
	lap        int64
	snapshot   string // the snapshot at the start of the scan; rows that are not visible in it may have been missed
	next, end  uint32 // the range of pages that remains to be searched
	stragglers []Straggler
	bytes      int64
}

func (s *scan) done() bool { return s.next >= s.end }

func (s *scan) overflows() bool {
	return len(s.stragglers) > maxStragglers || s.bytes > maxStragglerBytes
}

func (s *scan) advance(ctx context.Context, find Finder) error {
	found, err := find(ctx, s.lap%children, s.next, s.next+pagesPerStep)
	if err != nil {
		return err
	}
	s.next += pagesPerStep
	s.stragglers = append(s.stragglers, found...)
	for _, one := range found {
		s.bytes += one.Bytes
	}
	return nil
}

const (
	// quicklySQL sets short timeouts, because the relay's lock on a partition blocks other sessions. INSERTs into the
	// partition are blocked while the relay waits for the lock, and all queries on it are blocked while the relay holds the
	// lock.
	//
	// The statement also steers the planner toward the index. Without statistics, Postgres estimates that a third of the
	// rows are pending, and would scan the whole partition only to find none. If a stream has been stalled for a long time,
	// the query for pending rows times out, and the partition is not truncated.
	quicklySQL = `
SELECT set_config('lock_timeout', '50ms', true), set_config('statement_timeout', '5s', true),
	set_config('enable_seqscan', 'off', true), set_config('enable_bitmapscan', 'off', true)`
	// pendingSQL checks the partition for unpublished rows. Such a row can have an old id if its transaction committed
	// late. A row that is visible in a stream's snapshot can also be unpublished: while the stream is working through a
	// backlog, it has published only the rows up to the id in its position.
	pendingSQL = `
SELECT coalesce(bool_or(coalesce(p.pos_id < $1, false)
	OR EXISTS (SELECT FROM jetbox.outbox_%[1]d WHERE xid >= pg_snapshot_xmax(coalesce(p.snap, '1:1:')) AND (p.takes = '' OR subject ~ p.takes))
	OR EXISTS (SELECT FROM jetbox.outbox_%[1]d WHERE xid = ANY (ARRAY (SELECT pg_snapshot_xip(p.snap))) AND (p.takes = '' OR subject ~ p.takes))), true),
	pg_current_snapshot()::text, pg_relation_size('jetbox.outbox_%[1]d') / current_setting('block_size')::int
FROM jetbox.relay_position p`
	// No transaction can be writing to the partition while we hold this lock.
	lockChildSQL = `LOCK TABLE jetbox.outbox_%d IN ACCESS EXCLUSIVE MODE`
	// lateSQL reports whether the partition has rows that the scan has missed, or whether pg_dump is holding a snapshot. A dump that has
	// not locked the partition yet would miss the messages that have finished since its snapshot, and would contain stragglers that are
	// newer than the snapshot.
	lateSQL = `
SELECT EXISTS (SELECT FROM jetbox.outbox_%[1]d WHERE xid >= pg_snapshot_xmax($1::text::pg_snapshot))
	OR EXISTS (SELECT FROM jetbox.outbox_%[1]d WHERE xid = ANY (ARRAY (SELECT pg_snapshot_xip($1::text::pg_snapshot))))
	OR EXISTS (SELECT FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'pg_dump' AND backend_xmin IS NOT NULL)`
	// truncatedSQL advances each stream's truncated_until to the publish time of the newest batch that contains an id of at
	// most $1. There are two candidates for that batch: the last batch that ends at or before $1, and a batch that starts
	// at or before $1 and ends after it.
	truncatedSQL = `
UPDATE jetbox.relay_stream s SET truncated_until = greatest(s.truncated_until,
	(SELECT b.published_at FROM jetbox.relay_batch b WHERE b.stream = s.name AND b.last_id <= $1 ORDER BY b.last_id DESC LIMIT 1),
	(SELECT CASE WHEN b.first_id <= $1 THEN b.published_at END FROM jetbox.relay_batch b WHERE b.stream = s.name AND b.last_id > $1 ORDER BY b.last_id LIMIT 1))`
	truncateSQL = `TRUNCATE jetbox.outbox_%d`
	copyOutSQL  = `COPY (SELECT * FROM jetbox.outbox_%d WHERE xid = ANY ('{%s}'::xid8[]) AND id = ANY ('{%s}'::bigint[]) ORDER BY id) TO STDOUT (FORMAT binary)`
	// TRUNCATE is not MVCC-safe: a transaction with an older snapshot, such as a dump, sees neither the old rows nor rows that
	// are inserted afterwards. FREEZE makes the copied rows visible to every snapshot.
	copyInSQL = `COPY jetbox.outbox_%d FROM STDIN (FORMAT binary, FREEZE)`
)

// beginScan starts a search for stragglers in the partition of the given cycle. It returns nil if that partition still
// holds an unpublished message.
func (r *Keeper) beginScan(ctx context.Context, lap int64) (s *scan, err error) {
	err = r.quickly(ctx, lap, func(tx pgx.Tx) (err error) {
		s, err = checkPublished(ctx, tx, lap)
		return err
	})
	return s, err
}

// checkPublished returns a new scan if every row in the partition of the given cycle is published, and otherwise nil.
func checkPublished(ctx context.Context, tx pgx.Tx, lap int64) (*scan, error) {
	s := &scan{lap: lap}
	var pending bool
	if err := tx.QueryRow(ctx, fmt.Sprintf(pendingSQL, lap%children), LastID(lap)).Scan(&pending, &s.snapshot, &s.end); err != nil {
		return nil, fmt.Errorf("check for pending jobs: %w", err)
	}
	if pending {
		return nil, nil
	}
	return s, nil
}

// truncate removes every row of a scanned partition except its stragglers. It does nothing if a row was added or the relay
// was rewound since the scan began.
func (r *Keeper) truncate(ctx context.Context, s *scan) (truncated bool, err error) {
	child := s.lap % children
	err = r.quickly(ctx, s.lap, func(tx pgx.Tx) error {
		if published, err := checkPublished(ctx, tx, s.lap); published == nil {
			return err
		}
		rows, err := readStragglers(ctx, tx, child, s.stragglers)
		if err != nil {
			return err
		}
		if err := database.Exec(ctx, tx, "lock", fmt.Sprintf(lockChildSQL, child)); err != nil {
			return err
		}
		var late bool
		if err := tx.QueryRow(ctx, fmt.Sprintf(lateSQL, child), s.snapshot).Scan(&late); err != nil {
			return fmt.Errorf("check for jobs inserted since the scan began: %w", err)
		}
		if late {
			return nil
		}
		if err := database.Exec(ctx, tx, "record the position up to which the outbox is truncated", truncatedSQL, LastID(s.lap)); err != nil {
			return err
		}
		err = replaceRows(ctx, tx, child, rows)
		truncated = err == nil
		return err
	})
	return truncated && err == nil, err
}

// readStragglers returns the rows of stragglers in the binary format of COPY, or nil if there are none. COPY takes no
// parameters, so the ids and xids are inlined in the statement.
func readStragglers(ctx context.Context, tx pgx.Tx, child int64, stragglers []Straggler) (*bytes.Buffer, error) {
	if len(stragglers) == 0 {
		return nil, nil
	}
	ids, xids := make([]string, len(stragglers)), make([]string, len(stragglers))
	for i, s := range stragglers {
		ids[i], xids[i] = strconv.FormatInt(s.ID, 10), strconv.FormatUint(s.XID, 10)
	}
	var rows bytes.Buffer
	if _, err := tx.Conn().PgConn().CopyTo(ctx, &rows, fmt.Sprintf(copyOutSQL, child, strings.Join(xids, ","), strings.Join(ids, ","))); err != nil {
		return nil, fmt.Errorf("read unfinished jobs: %w", err)
	}
	return &rows, nil
}

// replaceRows truncates a partition and then inserts rows, which readStragglers has returned. The rows keep their id and xid,
// so the relay still regards them as published, and a rewind finds them in their original order.
func replaceRows(ctx context.Context, tx pgx.Tx, child int64, rows *bytes.Buffer) error {
	if err := database.Exec(ctx, tx, "truncate", fmt.Sprintf(truncateSQL, child)); err != nil || rows == nil {
		return err
	}
	if _, err := tx.Conn().PgConn().CopyFrom(ctx, rows, fmt.Sprintf(copyInSQL, child)); err != nil {
		return fmt.Errorf("reinsert unfinished jobs: %w", err)
	}
	return database.Exec(ctx, tx, "index unfinished jobs", summarizeSQL, child, 0)
}

// quickly runs do in a transaction with short timeouts. A timeout is not an error: the next call of Tidy tries again.
func (r *Keeper) quickly(ctx context.Context, lap int64, do func(pgx.Tx) error) error {
	err := pgx.BeginFunc(ctx, r.conn, func(tx pgx.Tx) error {
		if err := database.Exec(ctx, tx, "set timeouts", quicklySQL); err != nil {
			return err
		}
		return do(tx)
	})
	if database.IsLockTimeout(err) || database.Code(err) == "57014" { // query_canceled
		r.log.LogAttrs(ctx, slog.LevelDebug, "outbox partition is in use and will be truncated later", slog.Int64("partition", lap%children), slog.Any("error", err))
		return nil
	}
	return err
}
