package message

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/uuidv7"
)

// Listed is one entry in a list of messages.
type Listed struct {
	Status
	Key        string
	EnqueuedAt time.Time
}

// Took returns the time from the message's INSERT until it was processed, or zero if it is not done.
func (l Listed) Took() time.Duration {
	if l.Status.Status != Done {
		return 0
	}
	return max(l.ChangedAt.Sub(l.EnqueuedAt), time.Microsecond)
}

// row is a message as read from the outbox. Lists do not use jetbox.message_status, which would search the outbox once per message.
type row struct {
	Listed
	OutboxID int64
	Step     bool // enqueued by another message, whose timestamp its ID inherits
}

// enqueuedAt returns the time of the message's first INSERT. Each turn and each replay adds a row to the outbox, so for those rows
// the time comes from the ID, in whole milliseconds.
func (r row) enqueuedAt() time.Time {
	if first, ok := uuidv7.Time(r.ID); ok && !r.Step && first.Before(r.EnqueuedAt.Truncate(time.Millisecond)) {
		return first
	}
	return r.EnqueuedAt
}

// rowsSQL returns the status of each message on a page. It reports published messages as queued, and sentSQL corrects that.
const rowsSQL = `
SELECT p.id AS outbox_id, p.message_id AS id, p.subject, coalesce(p.key, '') AS key, p.created_at AS enqueued_at, p.came_from IS NOT NULL AS step,
	coalesce(e.ended_as, CASE WHEN w.what = 'its answer' OR w.what IS NULL AND f.attempts > 0 THEN 'sent' ELSE 'queued' END) AS status,
	coalesce(f.attempts, 0) AS attempts, f.consumer, CASE WHEN w.what IS NULL THEN f.retry_at ELSE w.until END AS run_at,
	e.ended_at AS changed_at, w.what AS waits_for, ` + atWork + `p.message_id) AS running
FROM page p
LEFT JOIN (SELECT DISTINCT ON (id) * FROM jetbox.ends(ARRAY (SELECT message_id FROM page)) WHERE ended_as <> 'forgotten') e ON e.id = p.message_id
CROSS JOIN LATERAL jetbox.waits_for(p.message_id) w
LEFT JOIN LATERAL (SELECT max(attempt) AS attempts, max(consumer) AS consumer, max(retry_at) AS retry_at
	FROM jetbox.failed_attempt f WHERE f.message_id = p.message_id) f ON true
ORDER BY p.id DESC`

// look runs a search query and returns its rows. The query may omit columns.
func look(ctx context.Context, tx pgx.Tx, sql string, args pgx.NamedArgs) ([]row, error) {
	rows, _ := tx.Query(ctx, sql, args) // CollectRows returns the error
	return pgx.CollectRows(rows, pgx.RowToStructByNameLax[row])
}

// matching is the part of the WHERE clause that all searches share.
const matching = `(@pattern = '' OR o.subject ~ @pattern OR o.key = @key) AND (@before::timestamptz IS NULL OR o.created_at < @before)`

// windowSQL selects the messages whose outbox IDs are between @after and @upto. Each turn and each replay adds a row to the outbox,
// so a message is listed only by its first row, which keeps the list in order of age. A later row is used if the first one has been
// deleted, that is, if the timestamp in the message's ID is older than the oldest row.
const windowSQL = `
WITH page AS (
	SELECT o.id, o.message_id, o.subject, o.key, o.created_at, o.came_from FROM jetbox.outbox o
	WHERE o.id > @after AND o.id <= @upto
		AND (o.resend IS NOT TRUE OR o.message_id < (SELECT jetbox.uuidv7_at(@oldest)) OR get_byte(uuid_send(o.message_id), 6) >> 4 <> 7)
		AND ` + matching

// ofState has the additional condition for each value of Search.State. OFFSET 0 forces one index lookup per message.
var ofState = map[string]string{
	ListWaiting: ` AND NOT EXISTS (SELECT FROM jetbox.inbox i WHERE i.message_id = o.message_id OFFSET 0)
	AND NOT EXISTS (SELECT FROM jetbox.dead_letter d WHERE d.message_id = o.message_id OFFSET 0)`,
	ListDone: ` AND EXISTS (SELECT FROM jetbox.inbox i WHERE i.message_id = o.message_id OFFSET 0)`,
}

const (
	// triedSQL lists messages with failed attempts, the newest first.
	triedSQL = `SELECT DISTINCT message_id FROM jetbox.failed_attempt ORDER BY message_id DESC LIMIT $1 OFFSET $2`
	// retryingSQL selects the outbox rows of the messages that triedSQL found.
	retryingSQL = `
WITH page AS (
	SELECT o.id, o.message_id, o.subject, o.key, o.created_at, o.came_from FROM jetbox.outbox o
	WHERE o.message_id = ANY (@tried::uuid[]) AND ` + matching + `
)`
)

// deadSQL lists dead letters directly from their table, which is small.
const deadSQL = `
SELECT o.message_id AS id, o.subject, coalesce(o.key, '') AS key, o.created_at AS enqueued_at, 'dead' AS status
FROM (SELECT message_id, subject, key, died_at AS created_at FROM jetbox.dead_letter) o
WHERE ` + matching + `
ORDER BY o.created_at DESC, o.message_id LIMIT @limit OFFSET @upto`

const lastIDSQL = `SELECT CASE WHEN is_called THEN last_value ELSE last_value - 1 END FROM jetbox.outbox_id_seq`

// sentSQL returns those of the messages in $1 whose latest row has been published. $2 is a lower bound for the IDs of these rows.
const sentSQL = `
WITH newest AS MATERIALIZED (
	SELECT max(id) AS id FROM jetbox.outbox WHERE message_id = ANY ($1) AND id >= $2 GROUP BY message_id)
SELECT message_id FROM jetbox.outbox_status WHERE state = 'sent' AND id = ANY (ARRAY (SELECT id FROM newest))
	AND id BETWEEN (SELECT min(id) FROM newest) AND (SELECT max(id) FROM newest)`

// The values of Search.State. The empty string selects all messages.
const (
	ListWaiting  = "waiting"
	ListRetrying = "retrying"
	ListDone     = Done
	ListDead     = Dead
)

// Search selects the messages to list.
type Search struct {
	State string
	Text  string // a subject, a subject prefix, a wildcard pattern, or a key
	// Upto is the highest outbox ID to search, or zero to start at the newest row. For ListDead and ListRetrying it is the number of
	// messages to skip.
	Upto   int64
	Limit  int
	Before time.Time // selects messages enqueued before this time; zero means no limit
	oldest time.Time // the time of the oldest row in the outbox
}

// Found is the result of a search.
type Found struct {
	Messages []Listed
	Older    int64     // the value of Search.Upto for the next page, or zero on the last page
	Back     time.Time // the enqueue time at which the next page starts
}

const (
	firstWindow = 2000
	searchFor   = 400 * time.Millisecond // the approximate time limit for one page
	near        = 1000                   // the search radius around an ID, because the sequence has gaps
)

// Find searches for messages, newest first, until it has found s.Limit of them or runs out of time.
func Find(ctx context.Context, db database.DB, s Search) (f Found, err error) {
	err = database.ReadByIndex(ctx, db, func(tx pgx.Tx) error {
		var rows []row
		switch s.State {
		case ListDead:
			rows, err = f.dead(ctx, tx, s)
		case ListRetrying:
			rows, err = f.retrying(ctx, tx, s)
		default:
			rows, err = f.windows(ctx, tx, s)
		}
		if err != nil {
			return err
		}
		published, err := sent(ctx, tx, rows)
		if err != nil {
			return err
		}
		seen := map[uuid.UUID]bool{}
		for _, r := range rows {
			if seen[r.ID] { // an older row of a message that was sent again
				continue
			}
			seen[r.ID] = true
			if slices.Contains(published, r.ID) {
				r.Status.Status = Sent
			}
			if r.Ended() { // another consumer may still be running it
				r.Running = nil
			}
			r.EnqueuedAt = r.enqueuedAt()
			f.Messages = append(f.Messages, r.Listed)
		}
		if s.State != ListDead { // a turn adds a new row for an old message, so restore the order
			slices.SortStableFunc(f.Messages, func(a, b Listed) int { return b.EnqueuedAt.Compare(a.EnqueuedAt) })
		}
		return nil
	})
	if err != nil {
		return f, fmt.Errorf("message: search: %w", err)
	}
	return f, nil
}

// windows searches the outbox backwards from the newest message, one range of IDs at a time.
func (f *Found) windows(ctx context.Context, tx pgx.Tx, s Search) (found []row, err error) {
	var last int64
	if err := tx.QueryRow(ctx, lastIDSQL).Scan(&last); err != nil {
		return nil, fmt.Errorf("read the last outbox ID: %w", err)
	}
	if f.Older, err = begin(ctx, tx, s, last); err != nil {
		return nil, err
	}
	if s.oldest, err = oldest(ctx, tx, last); err != nil {
		return nil, err
	}
	sql := windowSQL + ofState[s.State] + "\n	ORDER BY o.id DESC LIMIT @limit)" + rowsSQL
	for window, left := int64(firstWindow), searchFor; f.Older > 0 && len(found) < s.Limit && window > 0; {
		s.Upto = f.Older
		start := time.Now()
		more, err := look(ctx, tx, sql, s.args(f.Older-window))
		if err != nil {
			return nil, err
		}
		found, f.Older = append(found, more...), max(0, f.Older-window)
		took := max(time.Since(start), time.Millisecond)
		left -= took
		window = min(4*window, window*int64(left)/int64(took)) // as many IDs as the remaining time allows
	}
	if len(found) >= s.Limit {
		found = found[:s.Limit]
		f.Older = found[s.Limit-1].OutboxID - 1
	}
	f.Back, err = enqueuedAt(ctx, tx, f.Older)
	return found, err
}

// retrying lists the messages that are being retried. It starts from jetbox.failed_attempt, which is much smaller than the outbox.
func (f *Found) retrying(ctx context.Context, tx pgx.Tx, s Search) (found []row, err error) {
	for start := time.Now(); len(found) < s.Limit && time.Since(start) < searchFor; {
		list, _ := tx.Query(ctx, triedSQL, s.Limit, s.Upto) // CollectRows returns the error
		tried, err := pgx.CollectRows(list, pgx.RowTo[uuid.UUID])
		if err != nil {
			return nil, err
		}
		args := s.args(0)
		args["tried"] = tried
		more, err := look(ctx, tx, retryingSQL+rowsSQL, args)
		if err != nil {
			return nil, err
		}
		found = append(found, more...)
		if len(tried) < s.Limit {
			f.Older = 0
			return found, nil
		}
		s.Upto += int64(len(tried))
		f.Older = s.Upto
	}
	return found, nil
}

// dead lists dead letters, the latest first.
func (f *Found) dead(ctx context.Context, tx pgx.Tx, s Search) ([]row, error) {
	found, err := look(ctx, tx, deadSQL, s.args(0))
	if len(found) == s.Limit {
		f.Older, f.Back = s.Upto+int64(s.Limit), found[s.Limit-1].EnqueuedAt
	}
	return found, err
}

func (s Search) args(after int64) pgx.NamedArgs {
	args := pgx.NamedArgs{"after": after, "upto": s.Upto, "pattern": pattern(s.Text), "key": s.Text, "limit": s.Limit, "before": nil, "oldest": s.oldest}
	if !s.Before.IsZero() {
		args["before"] = s.Before
	}
	return args
}

// pattern returns a regular expression that matches a subject, which may have wildcards, and all subjects below it.
func pattern(text string) string {
	if text == "" {
		return ""
	}
	text = strings.TrimSuffix(text, ".>")
	return "^" + strings.ReplaceAll(regexp.QuoteMeta(text), `\*`, `[^.]+`) + `([.]|$)`
}

// sent returns the IDs of the rows that have been published. It checks only messages that are waiting for nothing but the relay.
func sent(ctx context.Context, tx pgx.Tx, rows []row) ([]uuid.UUID, error) {
	var open []uuid.UUID
	var first int64
	for _, r := range rows {
		if r.Status.Status == Queued && r.WaitsFor == nil {
			open, first = append(open, r.ID), r.OutboxID // the rows are sorted newest first
		}
	}
	if len(open) == 0 {
		return nil, nil
	}
	found, _ := tx.Query(ctx, sentSQL, open, first) // CollectRows returns the error
	return pgx.CollectRows(found, pgx.RowTo[uuid.UUID])
}

// The outbox has no index on created_at. The functions below search by ID instead, because IDs are almost in chronological order.

// begin returns the outbox ID at which the search starts, which is at most last.
func begin(ctx context.Context, tx pgx.Tx, s Search, last int64) (int64, error) {
	if s.Upto > 0 {
		return s.Upto, nil
	}
	if s.Before.IsZero() {
		return last, nil
	}
	for first := int64(0); last-first > near; {
		middle := first + (last-first)/2
		at, err := enqueuedAt(ctx, tx, middle)
		if err == nil && at.IsZero() {
			at, err = enqueuedAt(ctx, tx, middle|(1<<24-1)) // the relay may have skipped the remaining IDs of this partition
		}
		if err != nil {
			return 0, err
		}
		if at.Before(s.Before) {
			first = middle
		} else {
			last = middle
		}
	}
	return last, nil
}

const enqueuedAtSQL = `SELECT created_at FROM jetbox.outbox WHERE id > $1 AND id <= $1 + $2 ORDER BY id LIMIT 1`

// enqueuedAt returns the time of the first row after id. It returns zero if there is no row nearby, for example because it was
// deleted.
func enqueuedAt(ctx context.Context, tx pgx.Tx, id int64) (at time.Time, err error) {
	if err = tx.QueryRow(ctx, enqueuedAtSQL, id, near).Scan(&at); errors.Is(err, pgx.ErrNoRows) {
		return at, nil
	}
	return at, err
}

// oldest returns the time of the first row in the outbox. The outbox has eight partitions of 1<<24 IDs each.
func oldest(ctx context.Context, tx pgx.Tx, last int64) (at time.Time, err error) {
	for child := max(0, last>>24-7); child <= last>>24 && at.IsZero() && err == nil; child++ {
		at, err = enqueuedAt(ctx, tx, child<<24)
	}
	return at, err
}
