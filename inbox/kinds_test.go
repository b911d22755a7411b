package inbox_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// wakeCounter counts the queries that look for deferred jobs.
type wakeCounter struct{ atomic.Int32 }

func (c *wakeCounter) TraceQueryStart(ctx context.Context, _ *pgx.Conn, q pgx.TraceQueryStartData) context.Context {
	if strings.Contains(q.SQL, "jetbox.wake_jobs(") {
		c.Add(1)
	}
	return ctx
}

func (*wakeCounter) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}

func TestWorker_LooksForDeferredJobsOnceForAllHandlers(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	e := newEnv(t)
	var queries wakeCounter
	cfg := e.db.Config()
	cfg.ConnConfig.Tracer = &queries
	db, err := pgxpool.NewWithConfig(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(db.Close)
	var handlers []inbox.Handler
	for i := range 200 {
		handlers = append(handlers, e.effect(fmt.Sprint("kind", i)))
	}
	_, stop := e.startOn(db, e.dial, e.config(), handlers...)
	for i := range handlers {
		e.publish(fmt.Sprint("kind", i), `{}`)
	}
	e.eventuallySettled()
	testenv.Eventually(t, "a search for deferred jobs", func() bool { return queries.Load() > 0 })
	stop()
	if n := queries.Load(); n > 20 {
		t.Errorf("the worker made %d searches for 200 handlers", n)
	}
}
