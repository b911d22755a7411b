package wait

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// MaxSilence is how long a relay or a worker keeps working without an answer from NATS or Postgres.
const MaxSilence = 10 * time.Second

// ErrCutOff means that a server has not answered for MaxSilence.
var ErrCutOff = errors.New("has not answered for " + MaxSilence.String())

// Silence pings the named server every few seconds, and returns ErrCutOff once no ping has succeeded for MaxSilence. It returns nil
// when ctx is done.
func Silence(ctx context.Context, server string, ping func(context.Context) error) error {
	const interval = 3 * time.Second
	for Sleep(ctx, interval) {
		limited, cancel := context.WithTimeout(ctx, MaxSilence-interval)
		err := ping(limited)
		for err != nil && Sleep(limited, 250*time.Millisecond) {
			err = ping(limited)
		}
		cancel()
		if err != nil {
			return UnlessDone(ctx, fmt.Errorf("%s %w: %w", server, ErrCutOff, err))
		}
	}
	return nil
}
