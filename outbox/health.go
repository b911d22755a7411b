package outbox

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/cenkalti/backoff/v7"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/wait"
	"github.com/jetboxhq/jetbox/outbox/internal/route"
)

// health tracks the errors that keep the relay from publishing, by stream. The name "" stands for the whole relay.
type health struct {
	log     *slog.Logger
	trouble sync.Map // maps a stream's name to its current error

	subscriptions sync.Map // maps a subscription's stream to the error that keeps it from reading
}

// err returns all errors that keep the relay from publishing, or nil.
func (h *health) err() error { return joinErrors(&h.trouble) }

func joinErrors(m *sync.Map) error {
	var errs []error
	for _, err := range m.Range {
		errs = append(errs, err.(error))
	}
	return errors.Join(errs...)
}

func (h *health) fail(stream string, err error) { h.trouble.Store(stream, err) }

func (h *health) recover(stream string) { h.trouble.Delete(stream) }

// works reports whether a stream has no current error.
func (h *health) works(stream string) bool {
	_, failing := h.trouble.Load(stream)
	return !failing
}

func (h *health) recoverAll() { h.trouble.Clear() }

// pauseAfter records err and waits before the next retry. If the argument "well" is true, the relay was healthy before
// this error, and the backoff is reset. A new error is logged as a warning, and repetitions at debug level. pauseAfter
// returns false if ctx is done.
func (h *health) pauseAfter(ctx context.Context, stream string, err error, next *backoff.ExponentialBackOff, well bool) bool {
	level, err := slog.LevelWarn, database.Explain(err)
	if before, known := h.trouble.Swap(stream, err); known && wait.Alike(before.(error), err) {
		level = slog.LevelDebug
	}
	h.log.LogAttrs(ctx, level, "the relay was interrupted by an error and will retry",
		slog.String("stream", stream), slog.String("class", string(route.Classify(err))), slog.Any("error", err))
	if well {
		next.Reset()
	}
	return wait.Sleep(ctx, next.NextBackOff())
}

func newPause() *backoff.ExponentialBackOff {
	pause := backoff.NewExponentialBackOff()
	pause.InitialInterval, pause.MaxInterval = 50*time.Millisecond, 5*time.Second
	return pause
}
