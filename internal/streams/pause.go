package streams

import (
	"context"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// Resumed is the pause end time that is recorded for a resumed consumer. It is in the past on every clock.
var Resumed = time.Unix(0, 0)

// SetPause pauses a consumer until the given time, or resumes it if that time has passed.
func SetPause(ctx context.Context, js jetstream.JetStream, stream, consumer string, until time.Time) (err error) {
	if until.After(time.Now()) {
		_, err = js.PauseConsumer(ctx, stream, consumer, until)
	} else {
		_, err = js.ResumeConsumer(ctx, stream, consumer)
	}
	return err
}

// HasPause reports whether a consumer is already in the state that SetPause would put it in.
func HasPause(info *jetstream.ConsumerInfo, until time.Time) bool {
	if !until.After(time.Now()) {
		return !info.Paused
	}
	return info.Config.PauseUntil != nil && info.Config.PauseUntil.Sub(until).Abs() < time.Millisecond // Postgres rounds to microseconds
}
