package api

import "context"

// Waiting returns the number of jobs that clients are waiting for.
func (a *API) Waiting() int { return len(a.watcher.jobs()) }

// Prune runs the periodic deletion of expired rows once.
func (a *API) Prune(ctx context.Context) error { return a.prune(ctx) }
