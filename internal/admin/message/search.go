package message

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/jobfilter"
	"github.com/jetboxhq/jetbox/internal/uuidv7"
)

// Search requests one page of a list of messages.
type Search struct {
	jobfilter.Filter
	Text     string   // a key, or a subject pattern that also matches the subjects below it
	Subjects []string // if not empty, the subject must also match one of these patterns
	Cursor   string   // Found.Next of the previous page
	Limit    int
}

// Found is one page of a list of messages.
type Found struct {
	Messages []Listed
	Next     string    // the cursor of the next page, or empty if the search is complete
	Back     time.Time // the search has covered the messages that were enqueued after this time; zero if that is unknown
}

// Jobs converts the messages to the form that the CLI and the jobs API return.
func (f Found) Jobs() []ListedJob {
	jobs := make([]ListedJob, len(f.Messages))
	for i, m := range f.Messages {
		jobs[i] = m.Job()
	}
	return jobs
}

const (
	searchFor   = 400 * time.Millisecond // the approximate time limit for one page
	firstWindow = 2000                   // how many rows of the outbox the first query of a page examines
	idChunk     = 200                    // the minimum number of candidate IDs that one query examines
)

// A search has two phases. The first scans the outbox backward, and its cursor is "o" followed by the highest outbox id that
// has not been scanned yet. The second finds the jobs that the first phase could not find, in descending order of their message
// IDs. Its cursor is "m" followed by the last message ID that it examined. If a small table lists all candidates, as it does
// for dead letters, the first phase is skipped.
type search struct {
	query
	tx       pgx.Tx
	limit    int
	deadline time.Time
	oldest   time.Time // the argument @oldest of isListedRow

	outboxID int64     // the cursor of the first phase; zero once that phase is complete
	below    uuid.UUID // the cursor of the second phase; uuid.Nil once that phase is complete
	rows     []row
}

// Find returns a page of matching messages, the newest first. If matches are rare, it stops after about half a second, so a
// page may be short or empty even though more pages follow.
func Find(ctx context.Context, db database.DB, req Search) (f Found, err error) {
	s := search{query: query{req.Filter, req.Text, req.Subjects}, limit: req.Limit, below: uuid.Max, deadline: time.Now().Add(searchFor)}
	if err := s.seek(req.Cursor); err != nil {
		return f, err
	}
	err = s.read(ctx, db, func(tx pgx.Tx) error {
		s.tx = tx
		if s.candidatesSQL() == "" {
			if err := s.scanOutbox(ctx, req.Cursor == ""); err != nil {
				return err
			}
		}
		if err := s.scanCandidates(ctx); err != nil {
			return err
		}
		if f.Next, f.Back, err = s.position(ctx); err != nil {
			return err
		}
		f.Messages, err = complete(ctx, tx, s.rows)
		return err
	})
	slices.SortStableFunc(f.Messages, func(a, b Listed) int { return b.EnqueuedAt.Compare(a.EnqueuedAt) })
	return f, err
}

func (s *search) seek(cursor string) (err error) {
	if id, ok := strings.CutPrefix(cursor, "o"); ok {
		s.outboxID, err = strconv.ParseInt(id, 10, 63)
	} else if id, ok := strings.CutPrefix(cursor, "m"); ok {
		s.below, err = uuid.Parse(id)
	} else if cursor != "" {
		err = strconv.ErrSyntax
	}
	if err != nil || s.outboxID < 0 || s.outboxID > 0 && s.candidatesSQL() != "" {
		return fmt.Errorf("%w: the cursor was not returned by an earlier page of this search", jobfilter.ErrInvalid)
	}
	return nil
}

func (s *search) position(ctx context.Context) (cursor string, back time.Time, err error) {
	switch {
	case s.outboxID > 0:
		back, err = createdAfter(ctx, s.tx, s.outboxID)
		return "o" + strconv.FormatInt(s.outboxID, 10), back, err
	case s.below != uuid.Nil:
		if at, ok := uuidv7.Time(s.below); ok && s.candidatesSQL() != "" && s.Status != jobfilter.Scheduled {
			back = at
		}
		return "m" + s.below.String(), back, nil
	}
	return "", back, nil
}

// isListedRow selects the outbox rows that represent jobs in a list. A job is represented by its first row. If the job is
// older than @oldest, the time of the oldest row in the outbox, its first row is gone and a later row is used instead.
const isListedRow = `(resend IS NOT TRUE OR message_id < (SELECT jetbox.uuidv7_at(@oldest)))`

// scanOutbox is the first phase. It reads windows of growing size until the page is full or the time is up.
func (s *search) scanOutbox(ctx context.Context, fromStart bool) error {
	last, err := lastOutboxID(ctx, s.tx)
	if err != nil {
		return err
	}
	// If a job's first outbox row is gone, a later row represents it in the list (see isListedRow). This is disabled if the
	// filter sets Until, because the scan then starts in the middle of the outbox and would miss the later rows.
	if s.oldest = time.Unix(0, 0); s.Until.IsZero() {
		if s.oldest, err = oldestRow(ctx, s.tx, last); err != nil {
			return err
		}
	}
	if fromStart {
		if s.outboxID, err = lastIDBefore(ctx, s.tx, s.Until, last); err != nil {
			return err
		}
	}
	page := `SELECT * FROM (` + s.outboxSQL(`id > @after AND id <= @upto AND `+isListedRow) + ` ORDER BY id DESC OFFSET 0) o WHERE ` + s.jobSQL()
	for window := int64(firstWindow); s.outboxID > 0 && len(s.rows) < s.limit && window > 0; {
		start := time.Now()
		more, err := describe(ctx, s.tx, page, "o.outbox_id DESC",
			s.args(pgx.NamedArgs{"after": s.outboxID - window, "upto": s.outboxID, "oldest": s.oldest, "limit": s.limit - len(s.rows)}))
		if err != nil {
			return err
		}
		s.rows, s.outboxID = append(s.rows, more...), max(0, s.outboxID-window)
		if len(s.rows) == s.limit {
			s.outboxID = s.rows[s.limit-1].OutboxID - 1
		}
		if window, err = s.nextWindow(ctx, window, time.Since(start)); err != nil {
			return err
		}
	}
	return nil
}

// nextWindow returns the size of the next window, given the size and duration of the last one. It returns zero if the time is up. It also
// skips the rows that are too old for the filter, and the unused ids at the end of a partition.
func (s *search) nextWindow(ctx context.Context, window int64, took time.Duration) (int64, error) {
	reached, err := createdAfter(ctx, s.tx, s.outboxID)
	switch {
	case err != nil:
		return 0, err
	case reached.IsZero():
		s.outboxID, err = lastUsedID(ctx, s.tx, s.outboxID)
		window = firstWindow
	case reached.Before(s.Since.Add(-time.Minute)):
		s.outboxID = 0
	}
	return min(4*window, int64(float64(window)*time.Until(s.deadline).Seconds()/max(took.Seconds(), 0.001))), err
}

// candidatesSQL returns a query for the IDs of all jobs that may match, or an empty string if the outbox has to be scanned.
func (q query) candidatesSQL() string {
	const failed = `SELECT message_id FROM jetbox.failed_attempt`
	dead := `SELECT message_id FROM jetbox.dead_letter WHERE ` + q.rowSQL()
	switch {
	case q.Status == jobfilter.Dead:
		return dead
	case q.Status == jobfilter.Scheduled:
		return `SELECT message_id FROM jetbox.scheduled WHERE ` + q.rowSQL()
	case q.Status == jobfilter.Running:
		return runningIDs + ` UNION ALL SELECT message_id FROM jetbox.awaited`
	case q.Status == jobfilter.Retrying:
		return failed
	case q.Error != "":
		return dead + ` UNION ALL ` + failed
	}
	return ""
}

// unlistedSQL returns a query for the IDs of the jobs that the first phase cannot find. EXCEPT reads the outbox once, whereas a join
// might search it for each job.
func (q query) unlistedSQL() string {
	return `SELECT message_id FROM (` + q.outboxSQL("resend") + ` UNION ALL ` + q.othersSQL("true") + `) later
		EXCEPT SELECT message_id FROM jetbox.outbox WHERE ` + isListedRow + ` AND ` + jobfilter.RowSQL
}

// scanCandidates is the second phase.
func (s *search) scanCandidates(ctx context.Context) error {
	candidates, started := s.candidatesSQL(), s.candidatesSQL() == ""
	if candidates == "" {
		candidates = s.unlistedSQL()
	}
	idsSQL := `SELECT message_id FROM (SELECT DISTINCT message_id FROM (` + candidates + `) c WHERE message_id < @below ORDER BY 1 DESC OFFSET 0) o
		WHERE ` + s.historySQL() + ` LIMIT @limit`
	started = started && s.below == uuid.Max // true if this page has already spent part of its time limit in the first phase
	for chunk := max(idChunk, s.limit); s.outboxID == 0 && s.below != uuid.Nil && len(s.rows) < s.limit; started = true {
		if started && time.Now().After(s.deadline) {
			return nil
		}
		found, _ := s.tx.Query(ctx, idsSQL, s.args(pgx.NamedArgs{"below": s.below, "oldest": s.oldest, "limit": chunk})) // CollectRows returns the error
		ids, err := pgx.CollectRows(found, pgx.RowTo[uuid.UUID])
		if err != nil {
			return err
		}
		if err := s.addByID(ctx, ids, len(ids) < chunk); err != nil {
			return err
		}
	}
	return nil
}

// addByID adds the matching jobs among ids to the page. final is true if there are no more candidates.
func (s *search) addByID(ctx context.Context, ids []uuid.UUID, final bool) error {
	if len(ids) == 0 {
		s.below = uuid.Nil
		return nil
	}
	more, err := describe(ctx, s.tx, s.jobsSQL(`message_id = ANY (@ids::uuid[])`), "o.message_id DESC",
		s.args(pgx.NamedArgs{"ids": ids, "limit": s.limit - len(s.rows)}))
	if err != nil {
		return err
	}
	s.rows, s.below = append(s.rows, more...), ids[len(ids)-1]
	if len(s.rows) == s.limit && s.rows[s.limit-1].ID != s.below {
		s.below = s.rows[s.limit-1].ID
	} else if final {
		s.below = uuid.Nil
	}
	return nil
}
