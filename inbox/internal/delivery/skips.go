package delivery

import "sync/atomic"

// Skips tracks whether the majority of a handler's recent messages were skipped without calling the handler, as happens
// after a bulk cancellation or during a pause. The zero value is ready to use.
type Skips struct{ score atomic.Int32 }

const maxSkipScore = 16

// Record notes whether a message was skipped. Concurrent calls may lose an update, which does not matter for an estimate.
func (s *Skips) Record(skipped bool) {
	if score := s.score.Load(); skipped && score < maxSkipScore {
		s.score.Store(score + 1)
	} else if !skipped && score > 0 {
		s.score.Store(score - 1)
	}
}

// Prevail reports whether most recent messages were skipped, so that the next message will probably be skipped too.
func (s *Skips) Prevail() bool { return s.score.Load() > maxSkipScore/2 }
