package inbox_test

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// muteUsers are one who cannot ask for messages, which nobody tells the client,
// and one who can.
func muteUsers(o *server.Options) {
	o.Users = []*server.User{
		{Username: "mute", Password: "x", Permissions: &server.Permissions{
			Publish: &server.SubjectPermission{Deny: []string{"$JS.API.CONSUMER.MSG.NEXT.>"}},
		}},
		{Username: "test", Password: "x"},
	}
}

// newEnvOfItsOwn is newEnv on a server that only this test has.
func newEnvOfItsOwn(t *testing.T, user string, tune func(*server.Options)) *env {
	t.Helper()
	e := &env{t: t, db: testenv.Database(t), url: testenv.OwnNATS(t, tune).URL(), stream: "S", prefix: "s"}
	nc, err := nats.Connect(e.url, nats.UserInfo(user, "x"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	if e.js, err = jetstream.New(nc); err != nil {
		t.Fatal(err)
	}
	if _, err := e.js.CreateStream(t.Context(), jetstream.StreamConfig{
		Name: e.stream, Subjects: []string{"s.>"}, Retention: jetstream.WorkQueuePolicy,
	}); err != nil {
		t.Fatal(err)
	}
	e.exec(effectTableSQL)
	return e
}

func TestWorker_GetsTheOlderMessagesOfANewHandler(t *testing.T) {
	t.Parallel()
	e := newEnv(t)
	first := e.publish("new", "x")
	e.publish("old", "x")
	stop := e.start(e.config(), e.effect("old"))
	testenv.Eventually(t, "the old handler's effect", func() bool { return query[int](e, `SELECT count(*) FROM effect`) == 1 })
	stop()
	e.start(e.config(), e.effect("old"), e.effect("new"))
	testenv.Eventually(t, "the new handler's effect", func() bool { return query[int](e, `SELECT count(*) FROM effect WHERE message_id = $1`, first) == 1 })
	e.eventuallySettled()
	e.wantEffects(2)
}

// A deployment that adds a handler is taken back, and leaves messages that no worker has a handler for.
func TestWorker_KeepsNoMessagesInHandThatNobodyHandles(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	for name, restarts := range map[string]bool{"the old worker runs on": false, "the old worker starts again": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := newEnv(t)
			cfg := e.config()
			cfg.AckWait = 600 * time.Millisecond
			stopOld := e.start(cfg, e.effect("old"))
			e.publish("old", "")
			e.eventuallySettled()
			stopNew := e.start(cfg, e.effect("old"), e.effect("new"))
			e.publish("new", "")
			e.eventuallySettled()
			stopNew()
			for range 3 {
				e.publish("new", "")
			}
			if restarts {
				stopOld()
				e.start(cfg, e.effect("old"))
			}
			testenv.Eventually(t, "a consumer of what the old worker handles", func() bool {
				info, err := e.js.Consumer(t.Context(), e.stream, "w")
				return err == nil && info.CachedInfo().NumAckPending == 0 && info.CachedInfo().Config.FilterSubject+strings.Join(info.CachedInfo().Config.FilterSubjects, " ") == e.subject("old")
			})
			e.start(cfg, e.effect("old"), e.effect("new"))
			e.eventuallyCount(5, `SELECT count(*) FROM effect`)
			e.wantEffects(5)
			e.wantNoTrace()
		})
	}
}

func TestWorker_ConnectsAgainWhenItsConsumerDeliversNothing(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	e := newEnvOfItsOwn(t, "test", muteUsers)
	for range 3 {
		e.publish("n", "")
	}
	var dials atomic.Int32
	dial := func() (*nats.Conn, error) {
		if dials.Add(1) == 1 {
			return nats.Connect(e.url, nats.UserInfo("mute", "x"))
		}
		return nats.Connect(e.url, nats.UserInfo("test", "x"))
	}
	cfg := e.config()
	cfg.AckWait = 600 * time.Millisecond
	e.startOn(e.db, dial, cfg, e.effect("n"))
	e.eventuallySettled()
	e.wantEffects(3)
	e.wantNoTrace()
	if n := dials.Load(); n < 2 {
		t.Errorf("%d connections, want a second one", n)
	}
}

func TestWorker_ShowsWhatItsConsumerHolds(t *testing.T) {
	t.Parallel()
	e := newEnv(t)
	for range 5 {
		e.publish("n", "bad")
	}
	reg := prometheus.NewRegistry()
	cfg := e.config()
	cfg.AckWait, cfg.Metrics = 300*time.Millisecond, reg
	release := make(chan struct{})
	defer close(release)
	e.start(cfg, failing(e, func(context.Context, pgx.Tx, inbox.Message[[]byte]) error { <-release; return nil }))
	testenv.Eventually(t, "five messages in flight", func() bool {
		return metric(t, reg, "jetstream_consumer_num_ack_pending") == 5 && metric(t, reg, "jetstream_consumer_num_pending") == 0
	})
}

// metric reads a gauge or counter that has one value; -1 is none.
func metric(t *testing.T, reg *prometheus.Registry, name string) float64 {
	t.Helper()
	families, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range families {
		if f.GetName() == name {
			m := f.GetMetric()[0]
			return m.GetGauge().GetValue() + m.GetCounter().GetValue()
		}
	}
	return -1
}

// As in a deployment that adds a handler: old and new workers share the consumer.
func TestWorkers_ThatShareAConsumerEachGetTheirOwnSubjects(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	e := newEnv(t)
	for _, subject := range []string{"a", "b"} {
		cfg := e.config()
		cfg.AckWait, cfg.RetryDelay = 300*time.Millisecond, 10*time.Millisecond
		e.start(cfg, e.effect(subject))
		e.publish(subject, "")
		testenv.Eventually(t, "the effect on "+subject, func() bool { return e.stored() == 0 })
	}
	for range 20 {
		e.publish("a", "")
		e.publish("b", "")
	}
	e.eventuallySettled()
	e.wantEffects(42)
	e.wantCount(0, "dead letters", `SELECT count(*) FROM jetbox.dead_letter`)
}

// records is a log that a test reads while it is written.
type records struct {
	mu   sync.Mutex
	text strings.Builder
}

func (r *records) Write(p []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.text.Write(p)
}

func (r *records) String() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.text.String()
}
