package streams

import (
	"context"
	"log/slog"
	"time"
)

// LogUnhandled logs that messages are waiting because their subject has no handler. suggestion is a similar subject that has one, or "".
func LogUnhandled(log *slog.Logger, subject, suggestion string, timeout time.Duration) {
	attrs := []slog.Attr{slog.String("subject", subject), slog.String("dead_letter_after", timeout.String())}
	if suggestion != "" {
		attrs = append(attrs, slog.String("did_you_mean", suggestion))
	}
	log.LogAttrs(context.Background(), slog.LevelWarn, "no handler for this subject, so its jobs are waiting: deploy a handler for it, or cancel them", attrs...)
}
