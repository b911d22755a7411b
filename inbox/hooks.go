package inbox

import (
	"context"
	"log/slog"
	"time"

	"github.com/jetboxhq/jetbox/inbox/internal/call"
	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
)

// Failure describes a failed attempt. It is passed to [WorkerConfig.OnFailure] and [WorkerConfig.OnDeadLetter].
type Failure struct {
	Message Message[[]byte] // the failed message, with its payload not decoded
	Err     error
	Dead    bool          // the message has become a dead letter
	RetryIn time.Duration // the delay before the next attempt, if the message is not dead
}

// hookTimeout is the timeout of the context that is passed to a hook.
const hookTimeout = 10 * time.Second

// report calls the hooks for d, whose outcome has been committed.
func (c WorkerConfig) report(ctx context.Context, d *delivery.Delivery) {
	switch d.Outcome.Kind {
	case delivery.Retry:
		c.callHook(ctx, "OnFailure", c.OnFailure, d)
	case delivery.Dead:
		c.callHook(ctx, "OnFailure", c.OnFailure, d)
		c.callHook(ctx, "OnDeadLetter", c.OnDeadLetter, d)
	default:
	}
}

func (c WorkerConfig) callHook(ctx context.Context, name string, hook func(context.Context, Failure), d *delivery.Delivery) {
	if hook == nil {
		return
	}
	defer func() {
		if v := recover(); v != nil {
			c.Logger.LogAttrs(ctx, slog.LevelError, "the hook "+name+" panicked", d.Attrs(call.PanicError(v))...)
		}
	}()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), hookTimeout)
	defer cancel()
	m := rawMessage(d)
	m.Attempt = d.LatestAttempt()
	hook(ctx, Failure{Message: m, Err: d.Failure, Dead: d.Outcome.Kind == delivery.Dead, RetryIn: d.Outcome.Delay})
}
