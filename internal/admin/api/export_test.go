package api

import "context"

// Waiting returns the number of jobs that clients are waiting for.
func (a *API) Waiting() int {
	jobs := map[[16]byte]bool{}
	for _, id := range a.watcher.jobs() {
		jobs[id] = true
	}
	return len(jobs)
}

// Prune runs the periodic deletion of expired rows once.
func (a *API) Prune(ctx context.Context) error { return a.prune(ctx) }
