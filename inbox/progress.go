package inbox

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/jetboxhq/jetbox/inbox/internal/call"
	"github.com/jetboxhq/jetbox/internal/job/progress"
)

// Progress reports a handler's progress, which operators can see while it is running. ctx must be the context that was
// passed to the handler. percent ranges from 0 to 100, or is negative if unknown. note is a short text, such as
// "rendering page 12". Progress can be called often: it is written at most once per second, outside of the handler's
// transaction.
func Progress(ctx context.Context, percent float64, note string) {
	if c := call.Of(ctx); c != nil {
		c.Report(uuid.Nil, percent, note)
	}
}

// KeepCursor saves the position from which the next attempt resumes if this attempt does not finish, such as the ID of
// the last row that was sent. The next attempt finds it in Message.Cursor. It can be called often, but a worker that is
// killed may lose the cursors of the last second. An empty cursor makes the next attempt start from the beginning.
// KeepCursor panics if the cursor exceeds 4,000 bytes or contains control characters.
//
// KeepCursor is for handlers created with Handle. It does nothing in transactional handlers, because the work of a
// failed attempt is rolled back.
func KeepCursor(ctx context.Context, cursor string) {
	if !progress.IsCursor(cursor) {
		panic(fmt.Sprintf("inbox: invalid cursor of %d bytes: it must be text of at most %d bytes without control characters", len(cursor), progress.MaxCursor))
	}
	if c := call.Of(ctx); c != nil {
		c.KeepCursor(cursor)
	}
}

// ProgressToken returns a token with which another service can report the progress of the current message, through POST
// /jobs/ID/progress of the jobs API. The token permits nothing else. The result is empty unless ctx belongs to a handler
// that was created with Handle.
func ProgressToken(ctx context.Context) string { return call.Of(ctx).Token(progress.Token) }

// ResultToken returns a token with which another service can answer the current message, through POST /jobs/ID/result or
// POST /jobs/ID/failure of the jobs API. The token permits nothing else. The result is empty unless ctx belongs to a
// handler that has Limits.AnswerWithin set. A result counts for any attempt, but a failure only for the attempt that issued the token.
func ResultToken(ctx context.Context) string {
	if c := call.Of(ctx); c != nil && c.Messages[0].AnswersLater() {
		return c.Token(func(key []byte, consumer string, id uuid.UUID) string {
			// The attempt is signed as part of the consumer's name, which the API passes on to jetbox.answer_failed.
			return progress.ResultToken(key, fmt.Sprintf("%s/%d", consumer, c.Messages[0].Attempt), id)
		})
	}
	return ""
}

// OnNotice receives the progress reports of SQL functions that call jetbox.progress(m, percent, note). Set it as the
// OnNotice callback in the connection configuration of the worker's pool.
func OnNotice(conn *pgconn.PgConn, n *pgconn.Notice) {
	c := call.On(conn)
	if c == nil || n.Code != "JB001" {
		return
	}
	p := struct {
		ID      uuid.UUID
		Percent float64
		Note    string
	}{Percent: -1} // a JSON null leaves this default in place
	if json.Unmarshal([]byte(n.Detail), &p) == nil { // a notice that cannot be decoded is not from jetbox.progress
		c.Report(p.ID, p.Percent, strings.TrimSpace(p.Note))
	}
}
