package inbox_test

import (
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// newEnvAt is like newEnvOn, with a server of the test's own.
func newEnvAt(t *testing.T, url string, cfg jetstream.StreamConfig) *env {
	t.Helper()
	e := &env{t: t, db: testenv.Database(t), url: url, stream: "JOBS", prefix: "jobs"}
	js, err := jetstream.New(testenv.Dial(t, url))
	if err != nil {
		t.Fatal(err)
	}
	e.js, cfg.Name = js, "JOBS"
	if len(cfg.Subjects) == 0 {
		cfg.Subjects = []string{"jobs.>"}
	}
	if _, err := js.CreateStream(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
	e.exec(effectTableSQL)
	return e
}

func TestWorker_UsesWhatTheServerAndTheStreamAllow(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	for name, tt := range map[string]struct {
		tune   func(*server.Options)
		limits jetstream.StreamConsumerLimits
		want   func(jetstream.ConsumerConfig) bool
	}{
		"fewer messages in hand": {
			tune: func(o *server.Options) { o.JetStreamLimits.MaxAckPending = 1500 },
			want: func(c jetstream.ConsumerConfig) bool { return c.MaxAckPending == 1500 },
		},
		"smaller requests": {
			tune: func(o *server.Options) { o.JetStreamLimits.MaxRequestBatch = 7 },
			want: func(c jetstream.ConsumerConfig) bool { return c.MaxRequestBatch == 7 },
		},
		"limits of the stream": {
			tune:   func(*server.Options) {},
			limits: jetstream.StreamConsumerLimits{MaxAckPending: 50, InactiveThreshold: time.Hour},
			want: func(c jetstream.ConsumerConfig) bool {
				return c.MaxAckPending == 50 && c.InactiveThreshold == time.Hour
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := newEnvAt(t, testenv.OwnNATS(t, tt.tune).URL(), jetstream.StreamConfig{Retention: jetstream.WorkQueuePolicy, ConsumerLimits: tt.limits})
			for range 200 {
				e.publish("n", "")
			}
			for range 2 { // the second worker finds the consumer that the first one has made
				stop := e.start(e.config(), e.effect("n"))
				e.eventuallySettled()
				stop()
				e.publish("n", "")
			}
			if got := e.consumerInfo().Config; !tt.want(got) {
				t.Errorf("consumer = %+v", got)
			}
			e.wantEffects(201)
		})
	}
}

// The program makes its consumer again at each start, and is refused if anything in it has changed.
func TestWorker_SharesTheConsumerOfAnotherProgramAsItIs(t *testing.T) {
	t.Parallel()
	for name, filter := range map[string]string{"all subjects": "", "those of the stream": "jobs.work"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := newEnvAt(t, testenv.OwnNATS(t).URL(), jetstream.StreamConfig{Retention: jetstream.WorkQueuePolicy, Subjects: []string{"jobs.work"}})
			theirs := jetstream.ConsumerConfig{Durable: "w", AckPolicy: jetstream.AckExplicitPolicy, FilterSubject: filter}
			if _, err := e.js.CreateConsumer(t.Context(), e.stream, theirs); err != nil {
				t.Fatal(err)
			}
			cfg := e.config()
			cfg.FilterSubjects = []string{"jobs.>"}
			e.start(cfg, e.effect("work"))
			e.publish("work", "")
			e.eventuallySettled()
			if _, err := e.js.CreateConsumer(t.Context(), e.stream, theirs); err != nil {
				t.Errorf("the program makes its consumer again: %v", err)
			}
			e.wantEffects(1)
		})
	}
}

func TestWorkers_ThatStartTogetherAgreeOnOneConsumer(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	e := newEnv(t)
	// Each connects before any has made the consumer.
	var ready sync.WaitGroup
	names := []string{"a", "b", "c", "d"}
	ready.Add(len(names))
	dial := func() (*nats.Conn, error) {
		nc, err := e.dial()
		ready.Done()
		ready.Wait()
		return nc, err
	}
	for _, name := range names {
		var once sync.Once
		cfg := e.config()
		cfg.AckWait = time.Second // how soon they look again
		e.startOn(e.db, func() (nc *nats.Conn, err error) {
			first := false
			if once.Do(func() { first = true }); first {
				return dial()
			}
			return e.dial()
		}, cfg, e.effect(name))
	}
	for _, name := range names {
		e.publish(name, "")
	}
	e.eventuallySettled()
	e.wantEffects(len(names))
}

// If one worker creates a consumer while another is deleting its predecessor, nats-server removes the directory of the
// new consumer. That race is rare, so the test simulates it by removing the directory.
func TestWorker_RecreatesAConsumerThatHasLostItsDirectory(t *testing.T) {
	t.Parallel()
	srv := testenv.OwnNATS(t)
	e := newEnvAt(t, srv.URL(), jetstream.StreamConfig{Retention: jetstream.WorkQueuePolicy})
	e.publish("a", "")
	stop := e.start(e.config(), e.effect("a"))
	e.eventuallySettled()
	stop()

	dirs, err := filepath.Glob(filepath.Join(srv.StoreDir(), "jetstream", "*", "streams", e.stream, "obs", "w"))
	if err != nil || len(dirs) != 1 {
		t.Fatalf("the consumer's directories = %v, %v, want one", dirs, err)
	}
	// A rename is atomic, whereas RemoveAll could fail if the server is still writing the consumer's state.
	if err := os.Rename(dirs[0], filepath.Join(t.TempDir(), "w")); err != nil {
		t.Fatal(err)
	}

	e.publish("a", "")
	e.start(e.config(), e.effect("a"), e.effect("b")) // the added subject requires an update of the consumer
	e.eventuallySettled()
	e.publish("b", "")
	e.eventuallySettled()
	e.wantEffects(3)
}

// A consumer keeps its state if a worker dies between updating it and recreating it.
func TestWorker_RunsNoMessageOfASubjectThatItsConsumerHasLost(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	e := newEnvAt(t, testenv.NATSURL(t), jetstream.StreamConfig{Retention: jetstream.WorkQueuePolicy})
	e.exec(`INSERT INTO jetbox.relay_stream (name, takes, queue) VALUES ($1, '', true)`, e.stream)
	cfg := e.config()
	cfg.FilterSubjects = []string{e.subject("a")}
	e.publish("a", "")
	stop := e.start(cfg, e.effect("a"))
	e.eventuallySettled()
	stop()
	setSubjects := func(subjects ...string) jetstream.Consumer {
		changed := e.consumerInfo().Config
		changed.FilterSubject, changed.FilterSubjects = "", subjects
		c, err := e.js.UpdateConsumer(t.Context(), e.stream, changed)
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	e.publish("b", "")
	m, err := setSubjects(e.subject("a"), e.subject("b")).Next()
	if err != nil {
		t.Fatal(err)
	}
	setSubjects(e.subject("a"))
	if err := m.Nak(); err != nil {
		t.Fatal(err)
	}

	e.start(cfg, e.effect("a"))
	testenv.Eventually(t, "the message to be redelivered twice or settled", func() bool { return e.stored() == 0 || e.consumerInfo().Delivered.Consumer > 3 })
	if e.stored() != 1 {
		t.Error("the worker has settled a message that belongs to another consumer")
	}
}
