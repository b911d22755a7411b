package wait

import (
	"context"
	"time"
)

type untimedKey struct{}

// WithTimeoutCause is like context.WithTimeoutCause, but [Untimed] can remove the timeout from the context that it returns.
func WithTimeoutCause(parent context.Context, timeout time.Duration, cause error) (context.Context, context.CancelFunc) {
	untimed, cancel := context.WithCancel(parent)
	ctx, stop := context.WithTimeoutCause(context.WithValue(untimed, untimedKey{}, untimed), timeout, cause)
	return ctx, func() {
		cancel()
		stop()
	}
}

// Untimed returns a context that is done when ctx is cancelled, even if the timeout of [WithTimeoutCause] has passed before that.
// It returns any other context unchanged.
func Untimed(ctx context.Context) context.Context {
	if untimed, ok := ctx.Value(untimedKey{}).(context.Context); ok {
		return untimed
	}
	return ctx
}
