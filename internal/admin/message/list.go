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

// Listed is a message in a list.
type Listed struct {
	Status
	Key        string
	EnqueuedAt time.Time
}

// Took is the time from the message's INSERT to its effect; zero until then.
func (l Listed) Took() time.Duration {
	if l.Status.Status != Done {
		return 0
	}
	return max(l.ChangedAt.Sub(l.EnqueuedAt), time.Microsecond)
}

// row is a message as the outbox has it. jetbox.message_status would search the outbox for each one.
type row struct {
	Listed
	OutboxID int64
	Step     bool // another message led to it, whose time is in its ID
}

// enqueuedAt is the time of the message's first INSERT, which its ID has in whole
// milliseconds. Each turn and each replay is a new row in the outbox.
func (r row) enqueuedAt() time.Time {
	if first, ok := uuidv7.Time(r.ID); ok && !r.Step && first.Before(r.EnqueuedAt.Truncate(time.Millisecond)) {
		return first
	}
	return r.EnqueuedAt
}

// rowsSQL tells what has become of each message of a page. Whether one that is queued is published, sentSQL says.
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

// look returns the rows of a search's statement, which may leave columns out.
func look(ctx context.Context, tx pgx.Tx, sql string, args pgx.NamedArgs) ([]row, error) {
	rows, _ := tx.Query(ctx, sql, args) // its error comes from the rows again
	return pgx.CollectRows(rows, pgx.RowToStructByNameLax[row])
}

// matching are the conditions of a search.
const matching = `(@pattern = '' OR o.subject ~ @pattern OR o.key = @key) AND (@before::timestamptz IS NULL OR o.created_at < @before)`

// windowSQL looks at the messages with ids from @after to @upto. Each turn and each replay of a message is a new row
// in the outbox. A message is listed at its first one, so that the list is in order of age. A later row counts
// if the first one is gone: then the time in the message's ID is before that of the oldest row.
const windowSQL = `
WITH page AS (
	SELECT o.id, o.message_id, o.subject, o.key, o.created_at, o.came_from FROM jetbox.outbox o
	WHERE o.id > @after AND o.id <= @upto
		AND (o.resend IS NOT TRUE OR o.message_id < (SELECT jetbox.uuidv7_at(@oldest)) OR get_byte(uuid_send(o.message_id), 6) >> 4 <> 7)
		AND ` + matching

// ofState are the conditions of a list's states. OFFSET 0 has the indexes asked once a message.
var ofState = map[string]string{
	ListWaiting: ` AND NOT EXISTS (SELECT FROM jetbox.inbox i WHERE i.message_id = o.message_id OFFSET 0)
	AND NOT EXISTS (SELECT FROM jetbox.dead_letter d WHERE d.message_id = o.message_id OFFSET 0)`,
	ListDone: ` AND EXISTS (SELECT FROM jetbox.inbox i WHERE i.message_id = o.message_id OFFSET 0)`,
}

const (
	// triedSQL lists messages with failed attempts, the newest first.
	triedSQL = `SELECT DISTINCT message_id FROM jetbox.failed_attempt ORDER BY message_id DESC LIMIT $1 OFFSET $2`
	// retryingSQL looks at these messages.
	retryingSQL = `
WITH page AS (
	SELECT o.id, o.message_id, o.subject, o.key, o.created_at, o.came_from FROM jetbox.outbox o
	WHERE o.message_id = ANY (@tried::uuid[]) AND ` + matching + `
)`
)

// deadSQL has the dead letters from their own table, which is small.
const deadSQL = `
SELECT o.message_id AS id, o.subject, coalesce(o.key, '') AS key, o.created_at AS enqueued_at, 'dead' AS status
FROM (SELECT message_id, subject, key, died_at AS created_at FROM jetbox.dead_letter) o
WHERE ` + matching + `
ORDER BY o.created_at DESC, o.message_id LIMIT @limit OFFSET @upto`

const lastIDSQL = `SELECT CASE WHEN is_called THEN last_value ELSE last_value - 1 END FROM jetbox.outbox_id_seq`

// sentSQL tells of which messages the latest row is published. None of these rows is older than $2.
const sentSQL = `
WITH newest AS MATERIALIZED (
	SELECT max(id) AS id FROM jetbox.outbox WHERE message_id = ANY ($1) AND id >= $2 GROUP BY message_id)
SELECT message_id FROM jetbox.outbox_status WHERE state = 'sent' AND id = ANY (ARRAY (SELECT id FROM newest))
	AND id BETWEEN (SELECT min(id) FROM newest) AND (SELECT max(id) FROM newest)`

// The lists that Search.State chooses. Empty is all.
const (
	ListWaiting  = "waiting"
	ListRetrying = "retrying"
	ListDone     = Done
	ListDead     = Dead
)

// Search is what a list of messages is to show.
type Search struct {
	State string
	Text  string // a subject, its beginning or a pattern of it, or a key
	// Upto is the newest id to look at, zero is the newest there is. Of dead letters, and of messages that are retried,
	// it is how many to skip.
	Upto   int64
	Limit  int
	Before time.Time // only messages that were enqueued before; zero is any time
	oldest time.Time // of the rows that the outbox has
}

// Found is the answer to a search.
type Found struct {
	Messages []Listed
	Older    int64     // the id from which to look further back; zero when nothing is left
	Back     time.Time // the time of that
}

const (
	firstWindow = 2000
	searchFor   = 400 * time.Millisecond // or a little longer, for one page
	near        = 1000                   // so far from an id a row is looked for: some ids have none
)

// Find looks for messages, the newest first, until it has enough, or has looked for long enough.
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
			if r.Ended() { // for all but one of its consumers
				r.Running = nil
			}
			r.EnqueuedAt = r.enqueuedAt()
			f.Messages = append(f.Messages, r.Listed)
		}
		if s.State != ListDead { // a turn is a new row of an old message
			slices.SortStableFunc(f.Messages, func(a, b Listed) int { return b.EnqueuedAt.Compare(a.EnqueuedAt) })
		}
		return nil
	})
	if err != nil {
		return f, fmt.Errorf("message: find: %w", err)
	}
	return f, nil
}

// windows looks through the outbox from its newest message back, window by window.
func (f *Found) windows(ctx context.Context, tx pgx.Tx, s Search) (found []row, err error) {
	var last int64
	if err := tx.QueryRow(ctx, lastIDSQL).Scan(&last); err != nil {
		return nil, fmt.Errorf("last id: %w", err)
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
		window = min(4*window, window*int64(left)/int64(took)) // what the time suffices for
	}
	if len(found) >= s.Limit {
		found = found[:s.Limit]
		f.Older = found[s.Limit-1].OutboxID - 1
	}
	f.Back, err = enqueuedAt(ctx, tx, f.Older)
	return found, err
}

// retrying begins with the failed attempts, which are few.
func (f *Found) retrying(ctx context.Context, tx pgx.Tx, s Search) (found []row, err error) {
	for start := time.Now(); len(found) < s.Limit && time.Since(start) < searchFor; {
		list, _ := tx.Query(ctx, triedSQL, s.Limit, s.Upto) // its error comes from the rows again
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

// pattern is the regular expression for a subject with wildcards, and what is below it.
func pattern(text string) string {
	if text == "" {
		return ""
	}
	text = strings.TrimSuffix(text, ".>")
	return "^" + strings.ReplaceAll(regexp.QuoteMeta(text), `\*`, `[^.]+`) + `([.]|$)`
}

// sent returns which messages are published. It looks only at messages that wait for the relay alone.
func sent(ctx context.Context, tx pgx.Tx, rows []row) ([]uuid.UUID, error) {
	var open []uuid.UUID
	var first int64
	for _, r := range rows {
		if r.Status.Status == Queued && r.WaitsFor == nil {
			open, first = append(open, r.ID), r.OutboxID // the rows come from the newest on
		}
	}
	if len(open) == 0 {
		return nil, nil
	}
	found, _ := tx.Query(ctx, sentSQL, open, first) // its error comes from the rows again
	return pgx.CollectRows(found, pgx.RowTo[uuid.UUID])
}

// The rows of the outbox stand in the order of their ids, which is nearly that of time. No index has the time.

// begin returns the newest id that s is about, of those up to last.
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
			at, err = enqueuedAt(ctx, tx, middle|(1<<24-1)) // the relay may have skipped the other ids of this child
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

// enqueuedAt returns the time of the first row after id. It is zero where there is none, as for ids of long ago.
func enqueuedAt(ctx context.Context, tx pgx.Tx, id int64) (at time.Time, err error) {
	if err = tx.QueryRow(ctx, enqueuedAtSQL, id, near).Scan(&at); errors.Is(err, pgx.ErrNoRows) {
		return at, nil
	}
	return at, err
}

// oldest returns the time of the outbox' first row. The outbox has the last eight children, of 1<<24 ids each.
func oldest(ctx context.Context, tx pgx.Tx, last int64) (at time.Time, err error) {
	for child := max(0, last>>24-7); child <= last>>24 && at.IsZero() && err == nil; child++ {
		at, err = enqueuedAt(ctx, tx, child<<24)
	}
	return at, err
}
