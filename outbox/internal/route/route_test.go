package route

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestMain(m *testing.M) { testenv.Main(m) }

func TestPlainRoute_NeverHasTwoMessagesOfOneKeyInFlight(t *testing.T) {
	t.Parallel()
	var msgs []*nats.Msg
	for _, key := range []string{"a", "b", "", "", "c", "b", "d"} {
		m := &nats.Msg{Header: nats.Header{}}
		if key != "" {
			m.Header.Set("Jetbox-Key", key)
		}
		msgs = append(msgs, m)
	}
	if got := independent(msgs); got != 5 {
		t.Errorf("%d messages together, want 5: the sixth has the second's key", got)
	}
	if got := independent(msgs[5:]); got != 2 {
		t.Errorf("%d messages together, want 2", got)
	}
}

// timed is a route that only takes time.
type timed struct {
	name string
	each time.Duration
	sent int
}

func (r *timed) String() string { return r.name }

func (r *timed) publish(_ context.Context, msgs []*nats.Msg) (int, uint64, error) {
	time.Sleep(r.each * time.Duration(len(msgs)))
	r.sent += len(msgs)
	return len(msgs), 0, nil
}

func TestRoute_SettlesOnTheCheaperWayAndNoticesAChange(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		fast, atomic := &timed{name: "fast", each: 7 * time.Microsecond}, &timed{name: "atomic", each: 15 * time.Microsecond}
		r := &Route{plain: &plainRoute{}, bulk: []*measured{{way: fast}, {atomic, atomicStart / bulkSize}}}
		const million, batch = 1_000_000, 8000
		publish := func() {
			for msgs := make([]*nats.Msg, million); len(msgs) > 0; {
				n, _, err := r.Publish(t.Context(), msgs[:min(len(msgs), batch)])
				if err != nil {
					t.Fatal(err)
				}
				msgs = msgs[n:]
			}
		}
		publish()
		if r.String() != "fast" || atomic.sent > million/20 {
			t.Errorf("%v is in use and atomic got %d of a million messages", r, atomic.sent)
		}
		fast.each = 300 * time.Microsecond // the server now syncs each message
		fast.sent = 0
		publish()
		if r.String() != "atomic" || fast.sent > 2*batch {
			t.Errorf("%v is in use and fast got %d of a million messages", r, fast.sent)
		}
	})
}

// counting counts what its way has stored.
type counting struct {
	way
	sent int
}

func (r *counting) publish(ctx context.Context, msgs []*nats.Msg) (int, uint64, error) {
	stored, seq, err := r.way.publish(ctx, msgs)
	r.sent += stored
	return stored, seq, err
}

// An earlier session may have sent what this one begins with, and some of it may
// be stored.
func TestRoute_SendsNothingInDoubtByAFastBatch(t *testing.T) {
	t.Parallel()
	const all, stored, doubt = 2000, 100, 600
	for name, batches := range map[string]bool{"atomic batches": true, "plain": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			stream := testenv.Stream(t, jetstream.StreamConfig{AllowAtomicPublish: batches})
			msgs := messages(strings.TrimSuffix(stream.Subjects[0], ">")+"x", all)
			plain := newRoute(t, "plain").(*plainRoute)
			for rest := msgs[:stored]; len(rest) > 0; {
				n, _, err := plain.publish(t.Context(), rest)
				if err != nil {
					t.Fatal(err)
				}
				rest = rest[n:]
			}
			fast, atomic := &timed{name: "fast"}, &counting{way: newRoute(t, "atomic")}
			r := &Route{plain: plain, bulk: []*measured{{way: fast}}, fast: fast, doubt: doubt}
			if batches {
				r.bulk = append(r.bulk, &measured{way: atomic, cost: atomicStart / bulkSize})
			}
			for rest := msgs; len(rest) > 0; {
				n, _, err := r.Publish(t.Context(), rest)
				if err != nil {
					t.Fatal(err)
				}
				rest = rest[n:]
			}
			if fast.sent == 0 || fast.sent > all-stored-doubt {
				t.Errorf("a fast batch got %d of %d messages, want some, and none of the first %d", fast.sent, all, stored+doubt)
			}
			if batches && atomic.sent < doubt-bulkSize {
				t.Errorf("atomic batches got %d messages, want all in doubt but the %d after a refusal", atomic.sent, bulkSize)
			}
		})
	}
}

// What a server takes may differ from what the stream's configuration says: it has a lower limit, or another server of
// the cluster leads the stream now.
func TestRoute_PublishesWhateverTheServerSaysOfBatches(t *testing.T) {
	t.Parallel()
	both := func(c *jetstream.StreamConfig) { c.AllowAtomicPublish, c.AllowBatchPublish = true, true }
	for name, tt := range map[string]struct {
		has, believed func(*jetstream.StreamConfig)
		most          int // messages in an atomic batch
		dropped       int
	}{
		"smaller atomic batches": {func(c *jetstream.StreamConfig) { c.AllowAtomicPublish = true }, func(*jetstream.StreamConfig) {}, 300, 0},
		"tiny atomic batches":    {func(c *jetstream.StreamConfig) { c.AllowAtomicPublish = true }, func(*jetstream.StreamConfig) {}, 10, 1},
		"none at all":            {func(*jetstream.StreamConfig) {}, both, 0, 2},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			nc := testenv.Dial(t, testenv.OwnNATS(t, func(o *server.Options) { o.JetStreamLimits.MaxBatchSize = tt.most }).URL())
			js, err := jetstream.New(nc)
			if err != nil {
				t.Fatal(err)
			}
			cfg := jetstream.StreamConfig{Name: "S", Subjects: []string{"s.>"}}
			tt.has(&cfg)
			stream, err := js.CreateStream(t.Context(), cfg)
			if err != nil {
				t.Fatal(err)
			}
			tt.believed(&cfg)
			r, err := New(nc, cfg, "")
			if err != nil {
				t.Fatal(err)
			}
			defer r.Close()
			dropped := 0
			r.Dropped = func(string, error) { dropped++ }
			const n = 1500
			for msgs := messages("s.x", n); len(msgs) > 0; {
				stored, _, err := r.Publish(t.Context(), msgs)
				if err != nil {
					t.Fatal(err)
				}
				msgs = msgs[stored:]
			}
			info, err := stream.Info(t.Context())
			if err != nil || info.State.Msgs != n || dropped != tt.dropped {
				t.Errorf("%+v, %v, %d ways dropped, want %d messages and %d ways dropped", info.State, err, dropped, n, tt.dropped)
			}
		})
	}
}

func TestRoute_LeavesNoSubscriptionBehind(t *testing.T) {
	t.Parallel()
	stream := testenv.Stream(t, jetstream.StreamConfig{AllowBatchPublish: true})
	nc, err := nats.Connect(testenv.NATSURL(t))
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	before := -1
	for range 3 {
		r, err := New(nc, stream, "")
		if err != nil {
			t.Fatal(err)
		}
		if _, _, err := r.Publish(t.Context(), messages(strings.TrimSuffix(stream.Subjects[0], ">")+"x", 3)); err != nil {
			t.Fatal(err)
		}
		r.Close()
		if n := nc.NumSubscriptions(); before >= 0 && n > before {
			t.Fatalf("%d subscriptions, %d after the route before", n, before)
		} else {
			before = n
		}
	}
}

// The default on a cluster is an atomic batch of a thousand messages. The server refuses it as a whole.
func TestRoute_FillsAStreamWhoseLimitIsBelowABatch(t *testing.T) {
	t.Parallel()
	for name, limit := range map[string]func(*jetstream.StreamConfig){
		"of messages": func(c *jetstream.StreamConfig) { c.MaxMsgs = 100 },
		"of bytes":    func(c *jetstream.StreamConfig) { c.MaxBytes = 10_000 },
		"of a subject's messages": func(c *jetstream.StreamConfig) {
			c.MaxMsgsPerSubject, c.DiscardNewPerSubject = 100, true
		},
	} {
		for _, fast := range []bool{true, false} {
			t.Run(fmt.Sprint(name, ", with fast batches: ", fast), func(t *testing.T) {
				t.Parallel()
				cfg := jetstream.StreamConfig{Discard: jetstream.DiscardNew, AllowAtomicPublish: true, AllowBatchPublish: fast}
				limit(&cfg)
				cfg = testenv.Stream(t, cfg)
				nc := testenv.NATS(t)
				r, err := New(nc, cfg, "")
				if err != nil {
					t.Fatal(err)
				}
				defer r.Close()
				js, err := jetstream.New(nc)
				if err != nil {
					t.Fatal(err)
				}
				s, err := js.Stream(t.Context(), cfg.Name)
				if err != nil {
					t.Fatal(err)
				}
				all, full := messages(strings.TrimSuffix(cfg.Subjects[0], ">")+"x", 1000), 0
				for rest := all; len(rest) > 0; {
					n, _, err := r.Publish(t.Context(), rest)
					rest = rest[n:]
					if err == nil {
						continue
					}
					if Classify(err) != BackPressure {
						t.Fatal(err)
					}
					if full++; full > 100 {
						t.Fatalf("only %d of %d messages are stored, though the stream was emptied each time", len(all)-len(rest), len(all))
					}
					if err := s.Purge(t.Context()); err != nil {
						t.Fatal(err)
					}
				}
			})
		}
	}
}
