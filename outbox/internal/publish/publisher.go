// Package publish turns rows into messages, and stores them in one stream in order. It does not write to Postgres.
package publish

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"go.opentelemetry.io/otel/trace"

	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/outbox/internal/declared"
	"github.com/jetboxhq/jetbox/outbox/internal/lease"
	"github.com/jetboxhq/jetbox/outbox/internal/metrics"
	"github.com/jetboxhq/jetbox/outbox/internal/records"
	"github.com/jetboxhq/jetbox/outbox/internal/route"
)

// Config is what a publisher needs.
type Config struct {
	Stream     *declared.Stream
	JS         jetstream.JetStream
	To         jetstream.Stream // Stream in NATS
	Generation int64            // part of the messages' IDs for the broker
	Dial       func() (*nats.Conn, error)
	Lease      *lease.Lease
	Size       *records.BatchSize // learns how long publishing takes
	Metrics    *metrics.Relay
	Tracer     trace.Tracer // nil: no traces

	// Connect finds out the rest.
	Info       *jetstream.StreamInfo // of To
	Route      Route
	Interest   *streams.Interest // nil: the stream keeps all messages
	MaxPayload int64             // of the NATS server
}

// Route is a route.Route, or in a test a model of one.
type Route interface {
	Publish(ctx context.Context, msgs []*nats.Msg) (stored int, seq uint64, err error)
	Close()
	String() string
}

// Publisher stores batches in one stream.
type Publisher struct {
	cfg    Config
	stream jetstream.StreamConfig // as NATS has it
	looked time.Time              // at stream
	state  records.State

	limitAsked time.Time // when the server has last told its max_payload

	publishing sync.Mutex     // of a batch, or of messages that go ahead of it
	turned     map[int64]bool // rows with a turn that were published since there is a backlog
}

// Error reports messages that the broker has refused or not acknowledged.
type Error struct {
	Stream string
	Err    error
}

func (e *Error) Error() string { return fmt.Sprintf("publish to stream %s: %v", e.Stream, e.Err) }

func (e *Error) Unwrap() error { return e.Err }

// New returns a publisher for which all of cfg is known.
func New(cfg Config) *Publisher {
	return &Publisher{
		cfg: cfg, stream: cfg.Info.Config, looked: time.Now(),
		state: records.State{Created: streams.Incarnation(cfg.Info), LastSeq: cfg.Info.State.LastSeq}, turned: map[int64]bool{},
	}
}

// Close ends the publisher's route.
func (p *Publisher) Close() { p.cfg.Route.Close() }

// Route names the way on which messages reach the stream.
func (p *Publisher) Route() string { return p.cfg.Route.String() }

// Publish stores every message of b in order, or makes a dead letter of it. It returns an error if the broker cannot say
// what it has stored, or if the lease has ended.
func (p *Publisher) Publish(ctx context.Context, b *records.Batch) error {
	p.publishing.Lock()
	defer p.publishing.Unlock()
	start := time.Now()
	p.leaveOut(b)
	full, refused := newFullness(start), false
	for len(b.Msgs) > 0 {
		if !p.cfg.Lease.Valid() {
			return lease.ErrLost
		}
		n, seq, err := p.cfg.Route.Publish(ctx, b.Msgs)
		p.sampleStored(b, n)
		for _, r := range b.From[:n] {
			if r.Turn != "" && p.cfg.Stream.Backlog.Load() != nil {
				p.turned[r.ID] = true
			}
		}
		b.Msgs, b.From = b.Msgs[n:], b.From[n:]
		p.state.LastSeq = max(p.state.LastSeq, seq)
		if err == nil {
			continue
		}
		class := route.Classify(err)
		if class != route.BadMessage && !refused {
			refused = true
			p.cfg.Metrics.Failures.WithLabelValues(string(class)).Inc()
		}
		if class == route.BackPressure && full.wait(ctx, n) {
			continue
		}
		if class != route.BadMessage {
			return &Error{p.cfg.Stream.Config.Name, err}
		}
		if len(b.Rows) > 0 { // else its own batch will reject it
			reject(b, b.From[0], err)
		}
		b.Msgs, b.From = b.Msgs[1:], b.From[1:]
	}
	b.Stored, b.State = time.Now(), p.state
	took := b.Stored.Sub(start)
	p.cfg.Size.Learn(len(b.Rows), took)
	if len(b.Rows) > 0 {
		p.cfg.Metrics.Duration.Observe(took.Seconds())
		p.cfg.Metrics.Size.Observe(float64(len(b.Rows)))
	}
	p.trace(b, start)
	return nil
}

// PublishTurns publishes messages that have got their turn ahead of a backlog. Their own batch comes after it, which may
// take minutes, and the next messages of their keys wait for them.
func (p *Publisher) PublishTurns(ctx context.Context, turns []records.Row) error {
	var b records.Batch
	for i := range turns {
		r := &turns[i]
		headers, err := r.Check()
		if err != nil { // its own batch says so
			continue
		}
		m := r.Message(p.cfg.Generation, headers)
		m.Subject = streams.Address(p.cfg.Info.Config, r.Subject)
		if p.check(m, true) == nil { // a work queue needs no consumer
			b.Msgs, b.From = append(b.Msgs, m), append(b.From, r)
		}
	}
	return p.Publish(ctx, &b)
}

// leaveOut removes what was published already: a message with a turn comes twice, ahead of a backlog and with its own
// batch.
func (p *Publisher) leaveOut(b *records.Batch) {
	if p.cfg.Stream.Backlog.Load() == nil {
		clear(p.turned)
	}
	if len(p.turned) == 0 {
		return
	}
	msgs, from := b.Msgs, b.From
	b.Msgs, b.From = b.Msgs[:0], b.From[:0]
	for i, r := range from {
		if p.turned[r.ID] {
			delete(p.turned, r.ID)
			continue
		}
		b.Msgs, b.From = append(b.Msgs, msgs[i]), append(b.From, r)
	}
}
