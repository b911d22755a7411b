package inbox

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/call"
	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
	"github.com/jetboxhq/jetbox/internal/wait"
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
	dead := d.Outcome.Kind == delivery.Dead
	if !dead && d.Outcome.Kind != delivery.Retry {
		return
	}
	failure := func() Failure {
		m := rawMessage(d)
		m.Attempt = d.LatestAttempt()
		return Failure{Message: m, Err: d.Failure, Dead: dead, RetryIn: d.Outcome.Delay}
	}
	if c.OnFailure != nil {
		c.callHook(ctx, "OnFailure", c.OnFailure, failure())
	}
	if dead && c.OnDeadLetter != nil {
		c.callHook(ctx, "OnDeadLetter", c.OnDeadLetter, failure())
	}
}

// reportRelayLetters passes the relay's dead letters to OnDeadLetter until ctx is done. It polls, because the relay may be
// running in another process.
func (c WorkerConfig) reportRelayLetters(ctx context.Context, db database.DB) {
	var letters []deadletter.Letter
	for ctx.Err() == nil && (len(letters) > 0 || wait.Sleep(ctx, 5*time.Second)) {
		err := database.Transact(ctx, db, func(tx pgx.Tx) (err error) {
			letters, err = deadletter.TakeUnreported(ctx, tx)
			return err
		})
		if err != nil {
			letters = nil
			if ctx.Err() == nil {
				c.Logger.LogAttrs(ctx, slog.LevelWarn, "could not pass the relay's dead letters to OnDeadLetter, will retry", slog.Any("error", err))
			}
		}
		for _, l := range letters {
			m := Message[[]byte]{ID: l.MessageID, Subject: l.Subject, Key: l.Key, Headers: l.Headers, ContentType: l.ContentType, Payload: l.Payload, keyPrefix: l.Consumer}
			c.callHook(ctx, "OnDeadLetter", c.OnDeadLetter, Failure{Message: m, Err: errors.New(l.Reason), Dead: true})
		}
	}
}

func (c WorkerConfig) callHook(ctx context.Context, name string, hook func(context.Context, Failure), f Failure) {
	defer func() {
		if v := recover(); v != nil {
			c.Logger.LogAttrs(ctx, slog.LevelError, "the hook "+name+" panicked",
				slog.String("message_id", f.Message.ID.String()), slog.String("subject", f.Message.Subject), slog.Any("error", call.PanicError(v)))
		}
	}()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), hookTimeout)
	defer cancel()
	hook(ctx, f)
}
