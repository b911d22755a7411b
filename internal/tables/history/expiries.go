package history

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
)

// Expiries counts expired jobs by subject, so that the log gets a summary instead of a line for each job. The zero value is ready to use.
type Expiries struct {
	mu   sync.Mutex
	jobs map[string]int
}

// Add counts jobs that have expired on a subject.
func (e *Expiries) Add(subject string, jobs int) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.jobs == nil {
		e.jobs = map[string]int{}
	}
	e.jobs[subject] += jobs
}

// Log writes one line for each subject on which jobs have expired since the previous call.
func (e *Expiries) Log(ctx context.Context, log *slog.Logger) {
	e.mu.Lock()
	jobs := e.jobs
	e.jobs = nil
	e.mu.Unlock()
	for _, subject := range slices.Sorted(maps.Keys(jobs)) {
		log.LogAttrs(ctx, slog.LevelWarn, "jobs expired before they could finish", slog.String("subject", subject), slog.Int("jobs", jobs[subject]))
	}
}
