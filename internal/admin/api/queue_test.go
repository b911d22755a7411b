package api

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestReadQueue_TimesOutOnlyIfNoReadSucceeds(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		each    time.Duration
		fails   bool
		longest time.Duration
	}{
		"a burst that takes longer than the timeout": {time.Second, false, 100 * time.Second},
		"an unresponsive database":                   {time.Hour, true, 30 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				q, start := newReadQueue(3, 15*time.Second), time.Now()
				read := func(ctx context.Context) error {
					select {
					case <-time.After(tt.each):
						return nil
					case <-ctx.Done():
						return context.Cause(ctx)
					}
				}
				results := make(chan error, 300)
				for range cap(results) {
					go func() { results <- q.do(t.Context(), read) }()
				}
				for range cap(results) {
					if err := <-results; errors.Is(err, errTooLong) != tt.fails {
						t.Errorf("do = %v, want a timeout: %v", err, tt.fails)
					}
				}
				if took := time.Since(start); took > tt.longest {
					t.Errorf("the last answer took %v, want at most %v", took, tt.longest)
				}
			})
		})
	}
}
