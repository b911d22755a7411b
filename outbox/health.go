package outbox

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/cenkalti/backoff/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/wait"
	"github.com/jetboxhq/jetbox/outbox/internal/route"
)

// health is what keeps the relay from its work, by stream. The name "" stands for all of it.
type health struct {
	log     *slog.Logger
	trouble sync.Map // of errors

	subscriptions sync.Map // why a subscription is not reading, by its stream
}

// err returns all that keeps the relay from publishing, or nil.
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

// works reports whether nothing keeps the relay from its work on a stream.
func (h *health) works(stream string) bool {
	_, failing := h.trouble.Load(stream)
	return !failing
}

func (h *health) recoverAll() { h.trouble.Clear() }

// pauseAfter waits for the next try, shortly if the work had gone well. It logs a change for the worse once, and each
// further try at debug level. It returns whether ctx is still alive.
func (h *health) pauseAfter(ctx context.Context, stream string, err error, next *backoff.ExponentialBackOff, well bool) bool {
	level, err := slog.LevelWarn, database.Explain(err)
	if before, known := h.trouble.Swap(stream, err); known && wait.Alike(before.(error), err) {
		level = slog.LevelDebug
	}
	h.log.LogAttrs(ctx, level, "relay interrupted, will start over",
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
