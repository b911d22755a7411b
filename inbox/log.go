package inbox

import (
	"context"
	"io"
	"log/slog"

	"github.com/jetboxhq/jetbox/inbox/internal/call"
)

// Log returns a writer for output that helps to diagnose a failure, such as the stderr of a program. ctx must be the
// context that was passed to the handler. If the attempt fails, the last 16 KB of the log are stored in Postgres and
// shown by jetbox show and on the message's dashboard page. With Limits.KeepLog, they are also stored after a
// successful attempt. The log of a call with several messages is discarded.
func Log(ctx context.Context) io.Writer {
	if c := call.Of(ctx); c != nil {
		return &c.Log
	}
	return io.Discard
}

// LogHandler returns a slog.Handler that passes each record to next, and also writes the records of a running message
// handler to its [Log]. The message handler must pass its context, as in slog.InfoContext(ctx, ...).
func LogHandler(next slog.Handler) slog.Handler {
	return logHandler{next, func(w io.Writer) slog.Handler {
		return slog.NewTextHandler(w, &slog.HandlerOptions{Level: slog.LevelDebug})
	}}
}

type logHandler struct {
	slog.Handler
	text func(io.Writer) slog.Handler // returns a text handler with the attributes and groups added so far
}

func (h logHandler) Handle(ctx context.Context, r slog.Record) error {
	if c := call.Of(ctx); c != nil {
		_ = h.text(&c.Log).Handle(ctx, r.Clone()) // writing to memory cannot fail
	}
	return h.Handler.Handle(ctx, r)
}

func (h logHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return logHandler{h.Handler.WithAttrs(attrs), func(w io.Writer) slog.Handler { return h.text(w).WithAttrs(attrs) }}
}

func (h logHandler) WithGroup(name string) slog.Handler {
	return logHandler{h.Handler.WithGroup(name), func(w io.Writer) slog.Handler { return h.text(w).WithGroup(name) }}
}
