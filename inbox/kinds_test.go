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
type wakeCounter struct{ forAll, forOne atomic.Int32 }

func (c *wakeCounter) TraceQueryStart(ctx context.Context, _ *pgx.Conn, q pgx.TraceQueryStartData) context.Context {
	if strings.Contains(q.SQL, "jetbox.has_deferred(") {
		c.forAll.Add(1)
	} else if strings.Contains(q.SQL, "jetbox.wake(") {
		c.forOne.Add(1)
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
	testenv.Eventually(t, "a search for deferred jobs", func() bool { return queries.forAll.Load()+queries.forOne.Load() > 0 })
	e.publish("kind199", `{}`)
	e.eventuallySettled()
	stop()
	if n := queries.forOne.Load(); n > 0 {
		t.Errorf("the worker made %d searches for single handlers, although no job was deferred", n)
	}
}
