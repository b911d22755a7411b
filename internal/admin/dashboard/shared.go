package dashboard

import (
	"context"
	"sync"
	"time"
)

// shared keeps an answer for a moment, so that many who look at one page cost as much as one. Its zero value is ready.
type shared[T any] struct {
	mu      sync.Mutex
	answers map[string]*kept[T]
}

type kept[T any] struct {
	mu    sync.Mutex // held by who asks; the others wait for the answer
	value T
	until time.Time
}

const (
	keepFor = 2 * time.Second
	effort  = 20 // an answer is kept so many times as long as the question took
)

// forget has each question asked anew.
func (s *shared[T]) forget() {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.answers)
}

// get returns the answer to a question: the last one, or what ask says.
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
