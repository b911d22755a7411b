package inbox

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/jetboxhq/jetbox/inbox/internal/call"
	"github.com/jetboxhq/jetbox/internal/progress"
)

// Progress reports how far a handler is. ctx is the context that the handler got. percent is from 0 to 100, or negative
// where that is not known, and note is a few words, such as rendering page 12. People see it while the handler works.
// Call it often: it is written once a second at most, outside of the handler's transaction.
func Progress(ctx context.Context, percent float64, note string) {
	if c := call.Of(ctx); c != nil {
		c.Report(uuid.Nil, percent, note)
	}
}

// KeepCursor says where the next attempt goes on if this one does not end, such as the ID of the last row that was sent. The
// next attempt finds it in Message.Cursor. Call it often: a worker that is killed may lose what it was told in the last second. A
// cursor can have at most 4,000 bytes, and no control characters; otherwise KeepCursor panics. An empty cursor makes the next
// attempt start from the beginning.
//
// It is for handlers made with Handle. In others it does nothing, because the transaction undoes the work of an attempt
// that fails.
func KeepCursor(ctx context.Context, cursor string) {
	if !progress.IsCursor(cursor) {
		panic(fmt.Sprintf("inbox: a cursor of %d bytes: want %d at most, of text without control characters", len(cursor), progress.MaxCursor))
	}
	if c := call.Of(ctx); c != nil {
		c.KeepCursor(cursor)
	}
}

// ProgressToken lets another service say how far the message is that a handler made with Handle works on, and nothing
// else: send it along, for POST /jobs/ID/progress of the jobs API. It is empty outside of such a handler.
func ProgressToken(ctx context.Context) string { return call.Of(ctx).Token(progress.Token) }

// ResultToken lets another service answer the message that a handler with Limits.AnswerWithin works on, and nothing
// else: send it along, for POST /jobs/ID/result and POST /jobs/ID/failure of the jobs API. It is empty elsewhere.
func ResultToken(ctx context.Context) string {
	if c := call.Of(ctx); c != nil && c.Messages[0].AnswersLater() {
		return c.Token(progress.ResultToken)
	}
	return ""
}

// OnNotice receives the progress reports of SQL functions that call jetbox.progress(m, percent, note). Set it in the
// worker's pool.
func OnNotice(conn *pgconn.PgConn, n *pgconn.Notice) {
	c := call.On(conn)
	if c == nil || n.Code != "JB001" {
		return
	}
	p := struct {
		ID      uuid.UUID
		Percent float64
		Note    string
	}{Percent: -1} // null changes nothing
	if json.Unmarshal([]byte(n.Detail), &p) == nil { // else it is not ours
		c.Report(p.ID, p.Percent, strings.TrimSpace(p.Note))
	}
}
