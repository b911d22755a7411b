package dashboard

import (
	"context"
	"sync"
	"time"
)

// shared caches query results briefly, so that many visitors of one page cause no more load than a single visitor. The
// zero value is ready to use.
type shared[T any] struct {
	mu      sync.Mutex
	answers map[string]*kept[T]
}

type kept[T any] struct {
	mu    sync.Mutex // held while the query runs, so that concurrent callers wait for its result
	value T
	until time.Time
}

const (
	keepFor = 2 * time.Second
	effort  = 20 // a result is cached for this multiple of its query's duration, if that is longer than keepFor
)

// forget clears the cache.
func (s *shared[T]) forget() {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.answers)
}

// get returns the cached result for the key question. If the result is missing or has expired, get calls ask and caches
// what it returns.
func (s *shared[T]) get(ctx context.Context, question string, ask func(context.Context) (T, error)) (T, error) {
	s.mu.Lock()
	k := s.answers[question]
	if k == nil {
		if s.answers == nil || len(s.answers) >= 100 {
			s.answers = map[string]*kept[T]{}
		}
		k = &kept[T]{}
		s.answers[question] = k
	}
	s.mu.Unlock()
	k.mu.Lock()
	defer k.mu.Unlock()
	if time.Now().Before(k.until) {
		return k.value, nil
	}
	start := time.Now()
	value, err := ask(ctx)
	if err == nil {
		k.value, k.until = value, time.Now().Add(max(keepFor, effort*time.Since(start)))
	}
	return value, err
}
