package pool

import (
	"context"

	"github.com/jackc/pgx/v5/pgxpool"
)

// MaxBackground is the maximum number of connections that background tasks can hold in one pool.
const MaxBackground = 2

type (
	patientKey    struct{}
	backgroundKey struct{}
	admittedKey   struct{}
)

// Patient marks ctx as belonging to periodic tasks, which wait for each other rather than make an idle process open a second connection.
func Patient(ctx context.Context) context.Context { return context.WithValue(ctx, patientKey{}, true) }

// Background is like Patient, but for tasks that jobs do not depend on. Together they hold at most MaxBackground connections, so they
// cannot delay jobs even when they are slow or blocked.
func Background(ctx context.Context) context.Context {
	return context.WithValue(Patient(ctx), backgroundKey{}, true)
}

// backgroundLimit is a semaphore with one token for each connection that a background task holds. It is a tracer of the pool.
type backgroundLimit chan struct{}

// holdsToken is the key in a connection's CustomData that is present while a background task holds the connection.
const holdsToken = "jetbox.background"

// TraceAcquireStart is called by pgxpool, which then returns an error to its caller if ctx is done.
func (l backgroundLimit) TraceAcquireStart(ctx context.Context, _ *pgxpool.Pool, _ pgxpool.TraceAcquireStartData) context.Context {
	if ctx.Value(backgroundKey{}) == nil {
		return ctx
	}
	select {
	case l <- struct{}{}:
		return context.WithValue(ctx, admittedKey{}, true)
	case <-ctx.Done():
		return ctx
	}
}

// TraceAcquireEnd is called by pgxpool with the context that TraceAcquireStart has returned.
func (l backgroundLimit) TraceAcquireEnd(ctx context.Context, _ *pgxpool.Pool, end pgxpool.TraceAcquireEndData) {
	switch {
	case ctx.Value(admittedKey{}) == nil:
	case end.Conn == nil:
		<-l
	default:
		end.Conn.PgConn().CustomData()[holdsToken] = true
	}
}

// TraceRelease is called by pgxpool before the connection returns to the pool.
func (l backgroundLimit) TraceRelease(_ *pgxpool.Pool, released pgxpool.TraceReleaseData) {
	if data := released.Conn.PgConn().CustomData(); data[holdsToken] != nil {
		delete(data, holdsToken)
		<-l
	}
}
