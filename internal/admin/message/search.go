package message

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/job/uuidv7"
	"github.com/jetboxhq/jetbox/internal/tables/jobfilter"
)

// Search requests one page of a list of messages.
type Search struct {
	jobfilter.Filter
	Text     string   // a key, a short ID, or a pattern for the subject of a job or its event, which also matches the subjects below it
	Subjects []string // if not empty, the subject must also match one of these patterns
	Only     string   // Unpublished, Pending or empty
	Cursor   string   // Found.Next of the previous page
	Limit    int
	Previews bool // set Listed.Preview, because the user may read payloads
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
	maxChecked  = 2000                   // the maximum number of candidates from the outbox whose state one query checks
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
	jobs     []Listed
}

// Find returns a page of matching messages, the newest first. If matches are rare, it stops after about half a second, so a
// page may be short or empty even though more pages follow.
func Find(ctx context.Context, db database.DB, req Search) (f Found, err error) {
	s := search{query: query{req.Filter, req.Text, req.Subjects, req.Only}, limit: req.Limit, below: uuid.Max, deadline: time.Now().Add(searchFor)}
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
		f.Messages = s.jobs
		if err := addDetails(ctx, tx, s.jobs, req.Previews); err != nil {
			return err
		}
		f.Next, f.Back, err = s.position(ctx)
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
const isListedRow = `(NOT resend OR message_id < (SELECT jetbox.uuidv7_at(@oldest)) AND message_id NOT IN (SELECT jetbox.enqueued_late(@oldest)))`

// scanOutbox is the first phase. It reads windows of growing size until the page is full or the time is up.
func (s *search) scanOutbox(ctx context.Context, fromStart bool) error {
	var last int64
	err := s.tx.QueryRow(ctx, lastIDSQL).Scan(&last)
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
	sql := `SELECT ` + candidateColumns + ` FROM (` + s.copiesSQL(outboxCopies, `outbox_id > @after AND outbox_id <= @upto AND `+isListedRow) + `
		ORDER BY outbox_id DESC OFFSET 0) o WHERE ` + s.jobSQL() + ` ORDER BY outbox_id DESC LIMIT @limit`
	for window := int64(firstWindow); s.outboxID > 0 && len(s.jobs) < s.limit && window > 0; {
		start, limit := time.Now(), s.limit-len(s.jobs)
		if s.checksState() {
			limit = max(limit, maxChecked)
		}
		found, err := database.Collect[candidate](ctx, s.tx, "scan the outbox", sql,
			s.args(pgx.NamedArgs{"after": s.outboxID - window, "upto": s.outboxID, "oldest": s.oldest, "limit": limit}))
		if err != nil {
			return err
		}
		examined, err := s.add(ctx, found)
		if err != nil {
			return err
		}
		if examined == limit || len(s.jobs) == s.limit { // the rest of the window has not been examined
			window = s.outboxID - found[examined-1].OutboxID + 1
		}
		s.outboxID = max(0, s.outboxID-window)
		if window, err = s.nextWindow(ctx, window, time.Since(start)); err != nil {
			return err
		}
	}
	return nil
}

// add adds the candidates that match to the page until it is full, and returns how many candidates it has examined.
func (s *search) add(ctx context.Context, candidates []candidate) (examined int, err error) {
	statuses, err := s.describe(ctx, s.tx, candidates, s.limit-len(s.jobs))
	for ; err == nil && examined < len(candidates) && len(s.jobs) < s.limit; examined++ {
		c := candidates[examined]
		status, matches := statuses[c.ID]
		// A job has several candidates if it was enqueued twice, or if its first row is gone.
		if matches && !slices.ContainsFunc(s.jobs, func(l Listed) bool { return l.ID == c.ID }) {
			status.Subject = &c.Subject
			s.jobs = append(s.jobs, Listed{Status: status, Key: c.Key, EnqueuedAt: c.EnqueuedAt, outboxID: c.OutboxID})
		}
	}
	return examined, err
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
	held := func(place, where string) string {
		return `SELECT message_id FROM ` + heldCopies + ` WHERE place = '` + place + `' AND ` + where
	}
	dead := held("dead_letter", q.rowSQL())
	switch {
	case q.EventID() != nil:
		return `SELECT message_id FROM (` + q.jobsSQL("true") + `) jobs`
	case q.Status == jobfilter.Dead:
		return dead
	case q.Status == jobfilter.Scheduled:
		return held("scheduled", q.rowSQL())
	case q.Status == jobfilter.Running:
		return `SELECT message_id FROM jetbox.at_work UNION ALL ` + held("awaited", "true")
	case q.Status == jobfilter.Retrying:
		return failed
	case q.Error != "":
		return dead + ` UNION ALL ` + failed
	}
	return ""
}

const correctedSQL = `SELECT message_id FROM jetbox.operator_action WHERE details @> '{"payload_changed": true}'`

// unlistedSQL returns a query for the IDs of the jobs that the first phase cannot find. EXCEPT reads the outbox once, whereas a join
// might search it for each job. The first phase also misses a debounced or corrected job whose current payload matches but whose
// original payload does not.
func (q query) unlistedSQL() string {
	listed := isListedRow + ` AND ` + jobfilter.RowSQL
	if len(q.Payload) > 0 {
		listed += ` AND (unique_key IS NULL AND message_id NOT IN (` + correctedSQL + `) OR ` + jobfilter.PayloadSQL + `)`
	}
	return `SELECT message_id FROM (` + q.copiesSQL(outboxCopies, "resend") + ` UNION ALL ` + q.copiesSQL(heldCopies, "true") + `) later
		EXCEPT SELECT message_id FROM ` + outboxCopies + ` WHERE ` + listed
}

// scanCandidates is the second phase. It examines at least one chunk, so that a search of a small outbox is complete even if the
// database is slow.
func (s *search) scanCandidates(ctx context.Context) error {
	candidates := cmp.Or(s.candidatesSQL(), s.unlistedSQL())
	idsSQL := `SELECT message_id FROM (SELECT DISTINCT message_id FROM (` + candidates + `) c WHERE message_id < @below ORDER BY 1 DESC OFFSET 0) o
		WHERE ` + s.historySQL() + ` LIMIT @limit`
	for chunk := max(idChunk, s.limit); s.outboxID == 0 && s.below != uuid.Nil && len(s.jobs) < s.limit; {
		found, _ := s.tx.Query(ctx, idsSQL, s.args(pgx.NamedArgs{"below": s.below, "oldest": s.oldest, "limit": chunk})) // CollectRows returns the error
		ids, err := pgx.CollectRows(found, pgx.RowTo[uuid.UUID])
		if err != nil {
			return err
		}
		if err := s.addByID(ctx, ids, len(ids) < chunk); err != nil || time.Now().After(s.deadline) {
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
	sql := `SELECT ` + candidateColumns + ` FROM (` + s.jobsSQL(`message_id = ANY (@ids::uuid[])`) + `) o WHERE ` + s.jobSQL() + ` ORDER BY message_id DESC`
	found, err := database.Collect[candidate](ctx, s.tx, "look up jobs", sql, s.args(pgx.NamedArgs{"ids": ids}))
	if err != nil {
		return err
	}
	examined, err := s.add(ctx, found)
	s.below = ids[len(ids)-1]
	if len(s.jobs) == s.limit && found[examined-1].ID != s.below {
		s.below = found[examined-1].ID
	} else if final {
		s.below = uuid.Nil
	}
	return err
}
