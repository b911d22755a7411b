package holdups

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/admin/daemon"
	"github.com/jetboxhq/jetbox/internal/admin/locate"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/outbox"
)

// All of these read a bounded number of rows, whatever the tables hold.

// countsSQL asks the statistics how many rows the inbox took: to count them would read them.
const countsSQL = `
SELECT clock_timestamp(),
	(SELECT last_value FROM jetbox.outbox_id_seq),
	(SELECT coalesce(sum(pg_stat_get_tuples_inserted(inhrelid)), 0)::bigint FROM pg_inherits WHERE inhparent = 'jetbox.inbox'::regclass),
	(SELECT count(*) FROM (SELECT FROM jetbox.dead_letter LIMIT 10001) d)`

const busySQL = `
SELECT coalesce(array_agg(DISTINCT consumer), '{}') FROM (
	SELECT consumer FROM jetbox.at_work
	UNION ALL
	SELECT consumer FROM (SELECT * FROM jetbox.failed_attempt WHERE coalesce(retry_at, failed_at) > now() - interval '10 seconds' LIMIT 1000) f) b`

// transactionsSQL looks at locks only where a transaction is old: that holds up everybody for a moment.
const transactionsSQL = `
SELECT 'role ' || a.usename AS owner, clock_timestamp() - a.xact_start AS age, 'SELECT pg_terminate_backend(' || a.pid || ')' AS end
FROM pg_stat_activity a
WHERE a.datname = current_database() AND a.xact_start < now() - $1::interval AND EXISTS (
	SELECT FROM pg_locks l WHERE l.pid = a.pid AND l.relation = 'jetbox.outbox'::regclass AND l.mode = 'RowExclusiveLock' OFFSET 0)
UNION ALL
SELECT 'role ' || p.owner || ' that is prepared', clock_timestamp() - p.prepared, 'ROLLBACK PREPARED ' || quote_literal(p.gid)
FROM pg_prepared_xacts p
WHERE p.database = current_database() AND p.prepared < now() - $1::interval AND EXISTS (
	SELECT FROM pg_locks l WHERE l.virtualtransaction = '-1/' || p.transaction AND l.relation = 'jetbox.outbox'::regclass OFFSET 0)
LIMIT 5`

const minutesSQL = `
SELECT minute, pending, waiting, enqueued, done FROM jetbox.flow_minute
WHERE minute > now() - interval '61 minutes' ORDER BY minute`

const pausesSQL = `
SELECT DISTINCT ON (a.consumer) coalesce(a.consumer, '') AS consumer, a.actor, a.at
FROM (SELECT * FROM jetbox.operator_action ORDER BY id DESC LIMIT 1000) a
WHERE a.action = 'pause' AND (a.consumer IS NOT NULL OR a.details ->> 'what' = 'relay')
ORDER BY a.consumer, a.id DESC`

// readOnlySQL asks for what nobody can write. The settings of a login or a session concern it alone.
const readOnlySQL = `
SELECT pg_is_in_recovery(), CASE WHEN setting = 'off' THEN '' WHEN source = 'database' THEN 'BEGIN READ WRITE; ALTER DATABASE ' || quote_ident(current_database()) || ' RESET default_transaction_read_only; COMMIT'
	WHEN source IN ('configuration file', 'command line', 'global') THEN 'ALTER SYSTEM RESET default_transaction_read_only; SELECT pg_reload_conf()' ELSE '' END
FROM pg_settings WHERE name = 'default_transaction_read_only'`

const pastSQL = `SELECT coalesce(array_agg(name), '{}') FROM jetbox.former_stream`

func readDatabase(ctx context.Context, conn *pgx.Conn) (f Facts, err error) {
	if f.Embedded, err = locate.IsEmbedded(ctx, conn); err != nil {
		return f, err
	}
	if f.Outbox, err = outbox.ReadStatus(ctx, conn); err != nil {
		return f, err
	}
	if f.Daemons, err = daemon.List(ctx, conn); err != nil {
		return f, err
	}
	if f.Subjects, err = ReadSubjects(ctx, conn); err != nil {
		return f, err
	}
	if f.Subscriptions, err = outbox.ReadSubscriptions(ctx, conn); err != nil {
		return f, err
	}
	var b pgx.Batch
	b.Queue(countsSQL).QueryRow(func(row pgx.Row) error { return row.Scan(&f.At, &f.Enqueued, &f.Done, &f.Dead) })
	b.Queue(readOnlySQL).QueryRow(func(row pgx.Row) error { return row.Scan(&f.Standby, &f.ReadOnly) })
	b.Queue(pastSQL).QueryRow(func(row pgx.Row) error { return row.Scan(&f.past) })
	b.Queue(failingSQL, isAway).Query(f.scanFailing)
	b.Queue(overdueSQL, lasting).Query(into(&f.Overdue))
	b.Queue(busySQL).QueryRow(func(row pgx.Row) error { return row.Scan(&f.Busy) })
	b.Queue(transactionsSQL, oldTransaction).Query(into(&f.Transactions))
	b.Queue(locksSQL).Query(into(&f.Locks))
	b.Queue(heldKeysSQL).Query(into(&f.Held))
	b.Queue(unconsumedSQL, lasting).Query(into(&f.Unconsumed))
	b.Queue(pausesSQL).Query(into(&f.Pauses))
	b.Queue(minutesSQL).Query(into(&f.Minutes))
	if err := conn.SendBatch(ctx, &b).Close(); err != nil {
		return f, fmt.Errorf("read tables: %w", err)
	}
	return f, nil
}

// into keeps the rows of a query in list.
func into[T any](list *[]T) func(pgx.Rows) error {
	return func(rows pgx.Rows) (err error) {
		*list, err = pgx.CollectRows(rows, pgx.RowToStructByName[T])
		return err
	}
}

// refusedSQL counts the messages that the relay tries again every minute. Others that are scheduled for so soon may
// be among them: the stream will not take those either.
const refusedSQL = `
SELECT subject, count(*) AS messages FROM (
	SELECT subject FROM jetbox.scheduled WHERE run_at < now() + interval '1 minute' ORDER BY run_at LIMIT 10000) s
WHERE subject ~ $1 AND subject !~ $2
GROUP BY subject ORDER BY subject LIMIT 5`

// readRefused asks only where a stream takes less than the relay has for it.
func readRefused(ctx context.Context, conn *pgx.Conn, list []Stream) error {
	for i, s := range list {
		if len(s.lacks) == 0 {
			continue
		}
		refused, err := database.Collect[Untaken](ctx, conn, "messages that stream "+s.Name+" does not take",
			refusedSQL, streams.Pattern(s.lacks), streams.Pattern(s.has))
		if err != nil {
			return err
		}
		list[i].Refused = refused
	}
	return nil
}

// cancelledSQL counts the messages that people have cancelled lately, by subject.
const cancelledSQL = `
SELECT i.subject, count(*) AS messages FROM (
	SELECT DISTINCT message_id FROM (SELECT * FROM jetbox.operator_action ORDER BY id DESC LIMIT 10000) a WHERE action = 'cancel') c
CROSS JOIN LATERAL (SELECT i.subject FROM jetbox.inbox i WHERE i.message_id = c.message_id LIMIT 1) i
WHERE i.subject = ANY ($1) GROUP BY i.subject`

// leaveOutCancelled corrects what NATS counts: a cancelled message stays in its stream until a consumer takes it.
func leaveOutCancelled(ctx context.Context, conn *pgx.Conn, list []Stream) error {
	var subjects []string
	for _, s := range list {
		for _, u := range s.Untaken {
			subjects = append(subjects, u.Subject)
		}
	}
	if len(subjects) == 0 {
		return nil
	}
	cancelled, err := database.Collect[Untaken](ctx, conn, "count cancelled messages", cancelledSQL, subjects)
	for _, c := range cancelled {
		for i, s := range list {
			for j, u := range s.Untaken {
				if u.Subject == c.Subject {
					s.Untaken[j].Messages -= c.Messages
				}
			}
			list[i].Untaken = slices.DeleteFunc(s.Untaken, func(u Untaken) bool { return u.Messages <= 0 })
		}
	}
	return err
}

const isMinuteKeptSQL = `SELECT EXISTS (SELECT FROM jetbox.flow_minute WHERE minute = date_trunc('minute', now()))`

// isMinuteKept reports whether some process has called keepMinute in this minute. If Postgres does not answer, the result
// is false, and the look that follows has the error.
func isMinuteKept(ctx context.Context, db database.DB) (kept bool) {
	ctx, cancel := context.WithTimeout(ctx, slowPostgres)
	defer cancel()
	err := db.QueryRow(ctx, isMinuteKeptSQL).Scan(&kept)
	return err == nil && kept
}

// keepMinuteSQL adds this minute once, however many dashboards there are, and forgets those of an hour ago.
const keepMinuteSQL = `
WITH old AS (DELETE FROM jetbox.flow_minute WHERE minute < now() - interval '1 hour')
INSERT INTO jetbox.flow_minute (minute, pending, waiting, enqueued, done) VALUES (date_trunc('minute', $1::timestamptz), $2, $3, $4, $5)
ON CONFLICT DO NOTHING`

func keepMinute(ctx context.Context, conn *pgx.Conn, f Facts) error {
	waiting := map[string]int64{}
	for _, s := range f.Streams {
		waiting[s.Name] = s.Waiting()
	}
	return database.Exec(ctx, conn, "keep the minute", keepMinuteSQL, f.At, f.Outbox.Pending, waiting, f.Enqueued, f.Done)
}

// SubjectStatus is a row of jetbox.subject, and how many messages it concerns.
type SubjectStatus struct {
	outbox.Subject      // without a Pattern: messages with a unique key on all other subjects
	FromFile       bool `json:"from_file"`
	// Waiting messages have no turn yet; those AtWork have one. SubjectCap bounds both.
	Waiting    int64         `json:"waiting"`
	AtWork     int64         `json:"at_work"`
	Unanswered int64         `json:"-"` // how many of the running messages are waiting for an answer from outside
	LimitedFor time.Duration `json:"-"` // for so long a limit has held back a message that could go otherwise
	MissedFor  time.Duration `json:"-"` // for so long a message of an ordered key is due that nothing holds back
}

// subjectsSQL reads a bounded part of what waits. A message that is due, and not behind a dead
// letter, waits for a limit, if there is one, or for those of its key before it. Without a rule and a unique key, a message waits for its next
// attempt alone, and does not count.
const subjectsSQL = `
WITH subject AS (
	SELECT pattern, ordered, skip_dead, fair, coalesce(at_once, 0) AS at_once, coalesce(at_once_per_key, 0) AS at_once_per_key,
		coalesce(per_second, 0) AS per_second, coalesce(per_second_per_key, 0) AS per_second_per_key, from_file
	FROM jetbox.subject
	UNION ALL
	SELECT '', false, false, false, 0, 0, 0, 0, false WHERE EXISTS (SELECT FROM jetbox.waiting WHERE pattern = '')
)
SELECT s.*, w.waiting,
	(SELECT count(*) FILTER (WHERE a.counts) FROM (SELECT s.pattern <> '' OR w.unique_key IS NOT NULL AS counts
		FROM jetbox.waiting w WHERE w.pattern = s.pattern AND w.turn_at IS NOT NULL LIMIT @cap + 1) a) AS at_work,
	(SELECT count(*) FROM (SELECT w.message_id FROM jetbox.waiting w WHERE w.pattern = s.pattern AND w.turn_at IS NOT NULL LIMIT @cap + 1) w
		WHERE EXISTS (SELECT FROM jetbox.awaited a WHERE a.message_id = w.message_id AND NOT a.early OFFSET 0)) AS unanswered,
	coalesce(now() - w.oldest, '0') AS limited_for, coalesce(now() - w.missed, '0') AS missed_for
FROM subject s CROSS JOIN LATERAL (SELECT s.at_once + s.at_once_per_key + s.per_second + s.per_second_per_key > 0 AS has) lim
CROSS JOIN LATERAL (
	SELECT count(*) FILTER (WHERE counts) AS waiting, min(due_at) FILTER (WHERE lim.has AND due_at <= now() AND NOT EXISTS (
		SELECT FROM jetbox.waiting d WHERE d.pattern = s.pattern AND d.line = w.line AND d.due_at = 'infinity')) AS oldest,
		min(due_at) FILTER (WHERE s.ordered AND NOT lim.has AND due_at <= now()
			AND NOT EXISTS (SELECT FROM jetbox.waiting d WHERE d.pattern = s.pattern AND d.line = w.line AND d.id < w.id)
			AND NOT EXISTS (SELECT FROM jetbox.waiting d WHERE d.pattern = s.pattern AND d.line = w.line AND d.turn_at IS NOT NULL)) AS missed
	FROM (SELECT w.id, w.line, w.due_at, s.pattern <> '' OR w.unique_key IS NOT NULL AS counts FROM jetbox.waiting w
		WHERE w.pattern = s.pattern AND w.turn_at IS NULL AND w.due_at IS DISTINCT FROM 'infinity' LIMIT @cap + 1) w) w
ORDER BY s.pattern = '', s.pattern LIMIT 100`

// ReadSubjects returns the rules for subjects, and what waits for its turn.
func ReadSubjects(ctx context.Context, db *pgx.Conn) (list []SubjectStatus, err error) {
	err = database.ReadSnapshot(ctx, db, func(tx pgx.Tx) error {
		list, err = database.Collect[SubjectStatus](ctx, tx, "read subjects", subjectsSQL, pgx.StrictNamedArgs{"cap": SubjectCap})
		return err
	})
	return slices.DeleteFunc(list, func(s SubjectStatus) bool { return s.Pattern == "" && s.Waiting+s.AtWork == 0 }), err
}

// Rules says in a few words what holds: in order, 10 at once, 2 a second for each key.
func (s SubjectStatus) Rules() string {
	var list []string
	add := func(is bool, format string, args ...any) {
		if is {
			list = append(list, fmt.Sprintf(format, args...))
		}
	}
	add(s.Pattern == "", "unique keys")
	add(s.Ordered && !s.SkipDead, "in order")
	add(s.Ordered && s.SkipDead, "in order, past dead letters")
	add(s.Fair, "keys take turns")
	add(s.AtOnce > 0, "%d at once", s.AtOnce)
	add(s.AtOncePerKey > 0, "%d at once for each key", s.AtOncePerKey)
	add(s.PerSecond > 0, "%g a second", s.PerSecond)
	add(s.PerSecondPerKey > 0, "%g a second for each key", s.PerSecondPerKey)
	return strings.Join(list, ", ")
}
