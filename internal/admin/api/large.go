package api

import (
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"
	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/job/wire"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
)

// sendLarge is a middleware that takes over from getDead if a payload is too large to be stored in the dead letter itself. It
// sends the same response, but streams it, because a JSON encoder would need several times the payload's size in memory.
func (a *API) sendLarge(c huma.Context, next func(huma.Context)) {
	id, err := uuid.Parse(c.Param("id"))
	if a.cfg.HidePayloads || err != nil {
		next(c)
		return
	}
	ctx, cancel := withTimeout(c.Context())
	letters, err := deadletter.Show(ctx, a.db, id)
	cancel()
	isLarge := func(l deadletter.Full) bool { return l.ContentType == wire.LargeType }
	if err != nil || !slices.ContainsFunc(letters, isLarge) {
		next(c)
		return
	}
	_, w := humago.Unwrap(c)
	w.Header().Set("Content-Type", "application/json")
	before := `{"letters":[`
	for _, l := range letters {
		if _, err = io.WriteString(w, before); err == nil {
			err = a.sendLetter(c.Context(), w, l)
		}
		if err != nil {
			a.log.LogAttrs(ctx, slog.LevelWarn, "sending a dead letter to the client failed partway through", slog.Any("error", err))
			panic(http.ErrAbortHandler) // aborts the connection, so that the client knows that the response is incomplete
		}
		before = ","
	}
	_, _ = io.WriteString(w, "]}") // a write fails only if the client has disconnected
}

// pieceSQL reads one chunk of a payload that is too large for NATS.
const pieceSQL = `
SELECT payload IS NOT NULL, coalesce(content_type, ''), substring(coalesce(payload_bytes, convert_to(payload::text, 'UTF8')) FROM $2 FOR $3)
FROM jetbox.payload(encode($1, 'escape'))`

const (
	pieceSize = 12 << 20 // a multiple of three, so that the base64 chunks can be concatenated
	pieceTime = 30 * time.Second
)

// sendLetter writes l as JSON, with a large payload as the last field.
func (a *API) sendLetter(ctx context.Context, w http.ResponseWriter, l deadletter.Full) error {
	if l.ContentType != wire.LargeType {
		return json.NewEncoder(w).Encode(l)
	}
	reference, isJSON := l.PayloadBytes, false
	read := func(after int) (piece []byte, err error) {
		ctx, cancel := withTimeout(ctx)
		defer cancel()
		err = a.db.QueryRow(ctx, pieceSQL, reference, after+1, pieceSize).Scan(&isJSON, &l.ContentType, &piece)
		return piece, err
	}
	piece, err := read(0)
	if errors.Is(err, pgx.ErrNoRows) { // the payload is in another database, so send the reference instead
		return json.NewEncoder(w).Encode(l)
	}
	l.PayloadBytes = nil
	begin, wrong := json.Marshal(l)
	if err := cmp.Or(err, wrong); err != nil {
		return err
	}
	begin, end := append(begin[:len(begin)-1], `,"payload":`...), "}"
	if !isJSON {
		begin, end = append(begin[:len(begin)-2], `_bytes":"`...), `"}`
	}
	_, err = w.Write(begin)
	for sent := 0; err == nil && len(piece) > 0; piece, err = read(sent) {
		sent += len(piece)
		if !isJSON {
			piece = base64.StdEncoding.AppendEncode(nil, piece)
		}
		_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(pieceTime)) // not every ResponseWriter supports deadlines
		if _, err := w.Write(piece); err != nil {
			return err
		}
	}
	if err == nil {
		_, err = io.WriteString(w, end)
	}
	return err
}
