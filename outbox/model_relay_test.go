package outbox

import (
	"context"
	"log/slog"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"pgregory.net/rapid"

	"github.com/jetboxhq/jetbox/outbox/internal/declared"
	"github.com/jetboxhq/jetbox/outbox/internal/lease"
	"github.com/jetboxhq/jetbox/outbox/internal/ledger"
	"github.com/jetboxhq/jetbox/outbox/internal/publish"
	"github.com/jetboxhq/jetbox/outbox/internal/read"
	"github.com/jetboxhq/jetbox/outbox/internal/records"
	"github.com/jetboxhq/jetbox/outbox/internal/repair"
)

// modelRelay is one relay whose steps are taken one by one. Reader, publisher,
// ledger, healer and lease are the real ones; database and broker are models.
type modelRelay struct {
	w    *world
	name string

	busy      bool // in the middle of a step
	up        bool // a pipeline runs
	cutOff    bool // its connection to the broker is lost: it can only record
	lease     *lease.Lease
	led       *ledger.Ledger
	rd        *read.Reader
	pub       *publish.Publisher
	out       chan *records.Batch
	read      []*records.Batch
	published []*records.Batch
}

const modelLease = 4 * time.Second

// start does what leader.newPipeline does.
func (r *modelRelay) start() {
	ctx := context.Background()
	if !r.take() {
		return
	}
	r.led = &ledger.Ledger{Conn: r.w.db, Stream: "JOBS", Epoch: r.lease.Epoch}
	at, err := r.led.Load(ctx)
	if err != nil {
		r.w.t.Fatalf("load: %v", err)
	}
	r.up, r.cutOff, r.read, r.published = true, false, nil, nil
	if !r.survives(r.checkLoss(ctx)) {
		return
	}
	r.out = make(chan *records.Batch, 4096)
	jobs := declared.New([]jetstream.StreamConfig{{Name: "JOBS", Subjects: []string{"jobs.>"}}})[0]
	size := &records.BatchSize{}
	r.rd = &read.Reader{From: r.w.db, At: at, Progress: &jobs.Progress, Size: size, Backlog: &jobs.Backlog, Out: r.out, Metrics: r.w.m}
	r.pub = publish.New(publish.Config{
		Stream: jobs, Route: modelRoute{r.w.broker, r.lease}, MaxPayload: 1 << 40, Generation: r.led.Generation,
		Lease: r.lease, Size: size, Metrics: r.w.m,
		Info: &jetstream.StreamInfo{
			Config: jobs.Config, Created: r.w.broker.created, State: jetstream.StreamState{LastSeq: uint64(len(r.w.broker.stored))},
		},
	})
}

func (r *modelRelay) checkLoss(ctx context.Context) error {
	found := repair.Losses{JS: modelJS{broker: r.w.broker}, Log: slog.New(slog.DiscardHandler), Metrics: r.w.m}
	return found.Check(ctx, r.w.db, "JOBS", r.led.Generation)
}

// take is takeLeaseSQL, on its way there and back for some time.
func (r *modelRelay) take() bool {
	asked := time.Now()
	r.w.delay()
	held := &r.w.db.lease
	if held.expires.After(time.Now()) {
		return false
	}
	if held.epoch++; held.epoch > 1 {
		r.w.troubles++ // what the one before has in hand comes again
	}
	held.expires = time.Now().Add(modelLease)
	r.lease = &lease.Lease{Epoch: held.epoch, TTL: modelLease}
	r.w.delay()
	r.lease.Extend(asked)
	return true
}

// steps of a pipeline; those that are here more than once come more often.
var steps = []string{
	"read", "read", "read", "publish", "publish", "publish", "publish", "record", "record", "record", "record",
	"turns", "renew", "renew", "heal", "stop", "die",
}

// step is the next thing that a running relay does, or its end. One that is in
// the middle of a step takes no other.
func (r *modelRelay) step() {
	if r.busy {
		return
	}
	r.busy = true
	defer func() { r.busy = false }()
	if !r.up {
		r.start()
		return
	}
	ctx := context.Background()
	switch rapid.SampledFrom(steps).Draw(r.w.t, r.name) {
	case "read":
		r.readOn(ctx)
	case "publish":
		r.Publish(ctx)
	case "record":
		r.record(ctx)
	case "turns":
		r.PublishTurns(ctx)
	case "renew":
		r.Renew()
	case "heal":
		if !r.cutOff {
			r.survives(r.checkLoss(ctx))
		}
	case "stop":
		r.end()
		if r.w.db.lease.epoch == r.lease.Epoch {
			r.w.db.lease.expires = time.Time{}
		}
	case "die":
		r.end()
	}
}

// survives ends the pipeline on an error.
func (r *modelRelay) survives(err error) bool {
	if err != nil {
		r.end()
	}
	return err == nil
}

func (r *modelRelay) end() {
	r.up = false
	r.w.troubles++ // what was published and not recorded comes again
}

func (r *modelRelay) readOn(ctx context.Context) (found bool) {
	n, err := r.rd.Next(ctx)
	if err != nil {
		r.w.t.Fatalf("read: %v", err)
	}
	for len(r.out) > 0 {
		r.read = append(r.read, <-r.out)
	}
	if n == 0 && len(r.read)+len(r.published) == 0 {
		r.rd.Backlog.Store(nil)
	}
	return n > 0
}

func (r *modelRelay) Publish(ctx context.Context) {
	if len(r.read) == 0 || r.cutOff {
		return
	}
	b := r.read[0]
	if r.survives(r.pub.Encode(b)) && r.survives(r.pub.Publish(ctx, b)) {
		r.read, r.published = r.read[1:], append(r.published, b)
	}
}

// PublishTurns publishes messages ahead of what is read.
func (r *modelRelay) PublishTurns(ctx context.Context) {
	since := r.rd.Backlog.Load()
	if r.cutOff || since == nil {
		return
	}
	found := r.w.db.look(*since, true)
	r.rd.Backlog.Store(&found.Snap)
	r.survives(r.pub.PublishTurns(ctx, found.Rows))
}

func (r *modelRelay) record(ctx context.Context) {
	if len(r.published) == 0 {
		return
	}
	b, rest := r.published[0], r.published[1:]
	for len(rest) > 0 && rapid.Bool().Draw(r.w.t, "join") && b.Join(rest[0]) {
		rest = rest[1:]
	}
	if r.survives(r.led.Append(ctx, b)) {
		r.published = rest
		r.w.checkLedger()
	}
}

// Renew models renewLeaseSQL.
func (r *modelRelay) Renew() {
	asked := time.Now()
	r.w.delay()
	if r.w.db.lease.epoch != r.lease.Epoch || !r.lease.Valid() {
		r.end()
		return
	}
	r.w.db.lease.expires = time.Now().Add(modelLease)
	r.w.delay()
	r.lease.Extend(asked)
}
