package wait_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jetboxhq/jetbox/internal/wait"
)

func TestSilence_EndsTenSecondsAfterTheLastAnswer(t *testing.T) {
	t.Parallel()
	for name, fail := range map[string]func(context.Context) error{
		"refused": func(context.Context) error { return errors.New("refused") },
		"silent":  func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() },
	} {
		synctest.Test(t, func(t *testing.T) {
			began, answered := time.Now(), time.Now()
			err := wait.Silence(t.Context(), "NATS", func(ctx context.Context) error {
				if at := time.Since(began); at > time.Minute || name == "refused" && at > 4*time.Second && at < 10*time.Second {
					return fail(ctx)
				}
				answered = time.Now()
				return nil
			})
			if !errors.Is(err, wait.ErrCutOff) || time.Since(began) < time.Minute || time.Since(answered) != 10*time.Second {
				t.Errorf("%s: Silence = %v after %v, %v after the last answer", name, err, time.Since(began), time.Since(answered))
			}
		})
	}
}
