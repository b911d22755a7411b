package inbox_test

import (
	"context"
	"errors"
	"net"
	"net/url"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/lab/proxy"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// silenceable returns a proxy for server, and functions that make it go silent and answer again.
func (e *env) silenceable(server string) (link *proxy.Proxy, silence, restore func()) {
	e.t.Helper()
	link, err := proxy.Listen(server)
	if err != nil {
		e.t.Fatal(err)
	}
	testenv.Start(e.t, link.Run)
	return link,
		func() { link.Hold(proxy.ToServer); link.Hold(proxy.ToClient) },
		func() { link.Cut(); link.Release(proxy.ToServer); link.Release(proxy.ToClient) }
}

func (e *env) pool(change func(*pgxpool.Config)) *pgxpool.Pool {
	e.t.Helper()
	cfg := e.db.Config().Copy()
	change(cfg)
	db, err := pgxpool.NewWithConfig(context.Background(), cfg)
	if err != nil {
		e.t.Fatal(err)
	}
	e.t.Cleanup(db.Close)
	return db
}

func TestWorker_StepsAsideWhilePostgresIsSilent(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	for _, jobs := range []int{0, 20} {
		t.Run(strconv.Itoa(jobs)+" jobs", func(t *testing.T) {
			t.Parallel()
			e := newEnv(t)
			link, silence, restore := e.silenceable("")
			db := e.pool(func(cfg *pgxpool.Config) {
				dial := cfg.ConnConfig.DialFunc
				cfg.ConnConfig.DialFunc = func(ctx context.Context, _, addr string) (net.Conn, error) {
					if addr != link.Addr() { // a cancellation dials the proxy itself
						link.Retarget(addr)
					}
					return dial(ctx, "tcp", link.Addr())
				}
			})
			cfg := e.config()
			cfg.AckWait = 5 * time.Minute // so that only returned messages reach the other worker
			handlers := []inbox.Handler{e.effect("a"), inbox.Handle(e.subject("b"), func(context.Context, inbox.Message[[]byte]) (none, error) { return none{}, nil })}
			w, _ := e.startOn(db, e.dial, cfg, handlers...)
			testenv.Eventually(t, "the worker to consume", func() bool { return w.Ready(t.Context()) == nil && e.consumerInfo().NumWaiting > 0 })

			silence()
			for i := range jobs {
				e.publish([]string{"a", "b"}[i%2], "x")
			}
			testenv.Eventually(t, "the worker to step aside", func() bool { return errors.Is(w.Trouble(), wait.ErrCutOff) })
			e.publish("a", "x")
			stopOther := e.start(cfg, handlers...)
			e.eventuallySettled()
			stopOther()

			restore()
			e.publish("a", "x")
			e.eventuallySettled()
			e.wantCount(jobs/2+2, "effects", `SELECT count(*) FROM effect`)
		})
	}
}

func TestWorker_LeavesASilentNATSServerWhateverItsDialersOptions(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	e := newEnv(t)
	server, err := url.Parse(e.url)
	if err != nil {
		t.Fatal(err)
	}
	link, silence, _ := e.silenceable(server.Host)
	dial := func() (*nats.Conn, error) { return nats.Connect(link.Addr()+","+e.url, nats.DontRandomize()) }
	w, _ := e.startOn(e.db, dial, e.config(), e.effect("a"))
	testenv.Eventually(t, "the worker to consume", func() bool { return w.Ready(t.Context()) == nil })
	silence()
	testenv.Eventually(t, "the worker to step aside", func() bool { return errors.Is(w.Trouble(), wait.ErrCutOff) })
	testenv.Eventually(t, "the worker to use the other server", func() bool { return w.Ready(t.Context()) == nil })
}

func TestWorker_IsNotCutOffWhileItsHandlersOccupyThePool(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	e := newEnv(t)
	var dials atomic.Int32
	dial := func() (*nats.Conn, error) {
		dials.Add(1)
		return e.dial()
	}
	e.startOn(e.pool(func(cfg *pgxpool.Config) { cfg.MaxConns = 1 }), dial, e.config(),
		inbox.HandleTx(e.subject("a"), func(ctx context.Context, tx pgx.Tx, _ inbox.Message[[]byte]) (none, error) {
			_, err := tx.Exec(ctx, `SET LOCAL statement_timeout = 0; SELECT pg_sleep(13)`)
			return none{}, err
		}))
	e.publish("a", "x")
	e.eventuallySettled()
	if n := dials.Load(); n != 1 {
		t.Errorf("the worker connected %d times, want once", n)
	}
}
