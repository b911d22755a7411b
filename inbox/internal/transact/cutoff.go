package transact

import (
	"context"
)

// Interruptible returns a context for the worker's own statements, which [Postgres.CutOff] cancels. The caller must call done.
func (p *Postgres) Interruptible(ctx context.Context) (_ context.Context, done func()) {
	ctx, cancel := context.WithCancel(ctx)
	p.statements.Store(ctx, cancel)
	return ctx, func() {
		p.statements.Delete(ctx)
		cancel()
	}
}

// CutOff is called when Postgres has gone silent. It discards the pool's connections, and interrupts the statements that would
// otherwise keep their messages from other workers indefinitely. Running handlers continue, because they have their own timeouts.
func (p *Postgres) CutOff() {
	p.Pool.Reset()
	for _, cancel := range p.statements.Range {
		cancel.(context.CancelFunc)()
	}
}
