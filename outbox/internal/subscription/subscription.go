// Package subscription imports the events of another service's stream into the outbox. From there on they are ordinary messages.
//
// The position in the stream is stored in jetbox.subscription, in the transaction that inserts the events. NATS keeps no state
// for a subscriber, so after a restore of the database the subscription simply continues from the restored position.
//
// An Importer reads every message of the stream, including subjects that it does not import. Sequence numbers must
// therefore be consecutive, and any jump is a gap. The code in continuity.go handles gaps.
package subscription

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/internal/wait"
	"github.com/jetboxhq/jetbox/outbox/internal/metrics"
)

// Config describes a subscription. Its fields are those of outbox.Subscription.
type Config struct {
	Stream    string
	Subjects  []string
	StartAt   time.Time
	StartNow  bool
	Dial      func() (*nats.Conn, error)
	APIPrefix string
}

// Importer runs one subscription.
type Importer struct {
	Config
	Conn    *pgx.Conn
	Log     *slog.Logger
	Metrics metrics.Subscription
	Reading func() // called each time the importer has saved its progress

	at position
}

const (
	batchMessages = 2000
	batchBytes    = 4 << 20
	// importEvery is the minimum time between two small batches, because a transaction costs much the same for one event as for ten.
	importEvery = 4 * time.Millisecond
	// checkEvery is how often an idle importer asks NATS whether messages were removed before it could read them.
	checkEvery = 5 * time.Second
	// saveEvery is how often an idle importer records that it is still up to date.
	saveEvery = time.Minute
)

// ErrInterrupted means that the sequence of messages was interrupted. The next call of Run determines the cause.
var ErrInterrupted = errors.New("the stream's sequence numbers are not consecutive")

// Run imports events until ctx is done or an error occurs. It records the error for jetbox status before it returns it.
func (im *Importer) Run(ctx context.Context) error {
	err := im.connectAndRead(ctx)
	if ctx.Err() != nil {
		return nil
	}
	if errors.Is(err, ErrInterrupted) || im.Conn.IsClosed() {
		return err
	}
	return errors.Join(err, im.saveProblem(ctx, err))
}

func (im *Importer) connectAndRead(ctx context.Context) error {
	if err := im.load(ctx); err != nil {
		return err
	}
	nc, err := im.Dial()
	if err != nil {
		return err
	}
	defer nc.Close()
	js, err := streams.Open(nc, im.APIPrefix)
	if err != nil {
		return err
	}
	stream, err := Open(ctx, js, im.Stream, im.Subjects)
	if err != nil {
		return err
	}
	if err := im.locate(ctx, stream); err != nil {
		return err
	}
	return im.read(ctx, js, stream)
}

// Open returns the stream if it is suitable for a subscription.
func Open(ctx context.Context, js jetstream.JetStream, name string, subjects []string) (jetstream.Stream, error) {
	stream, err := js.Stream(ctx, name)
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		return nil, fmt.Errorf("%w: start the service that publishes to it, or correct the name", err)
	}
	if err != nil {
		return nil, fmt.Errorf("look up the stream: %w", err)
	}
	info := stream.CachedInfo()
	if info.Cluster != nil && info.Cluster.Leader == "" {
		return nil, streams.ErrNoLeader
	}
	if info.Config.Retention != jetstream.LimitsPolicy {
		return nil, fmt.Errorf("the stream has retention %v, which deletes messages once they are acknowledged, so a subscriber could not "+
			"read them again after a restore: publish the events to a stream with retention: limits", info.Config.Retention)
	}
	for _, s := range subjects {
		if c := info.Config; len(c.Subjects) > 0 && len(c.Sources) == 0 && c.SubjectTransform == nil && !streams.Overlap(c.Subjects, []string{s}) {
			return nil, fmt.Errorf("the stream accepts only the subjects %s, so it has no events on %s: correct the subscription", strings.Join(c.Subjects, ", "), s)
		}
	}
	stream.CachedInfo().Config.AllowDirect = false // only the stream's leader may answer, because replicas and mirrors can lag
	return stream, nil
}

// read imports the messages after the position.
func (im *Importer) read(ctx context.Context, js jetstream.JetStream, stream jetstream.Stream) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	messages, release, err := receive(ctx, stop, js, stream, im.at.Sequence+1)
	if err != nil {
		return err
	}
	defer release()
	if err := im.check(ctx, js, true); err != nil {
		return err
	}
	for {
		select {
		case first := <-messages:
			began := time.Now()
			if err = im.importBatch(ctx, first, messages); err == nil && len(messages) < batchMessages/10 {
				wait.Sleep(ctx, importEvery-time.Since(began))
			}
		case <-time.After(checkEvery):
			err = im.check(ctx, js, false)
		case <-ctx.Done():
			err = ctx.Err()
		}
		if err != nil {
			return cmp.Or(context.Cause(ctx), err)
		}
	}
}

// importBatch imports the given message together with any messages that have arrived after it.
func (im *Importer) importBatch(ctx context.Context, first jetstream.Msg, more <-chan jetstream.Msg) error {
	var events []event
	next, bytes := im.at, 0
	for m := first; m != nil; m = nextIf(more, next.Sequence-im.at.Sequence < batchMessages && bytes < batchBytes) {
		meta, err := m.Metadata()
		if err != nil {
			return err
		}
		if meta.Sequence.Stream != next.Sequence+1 {
			if next.Sequence == im.at.Sequence {
				return ErrInterrupted
			}
			return errors.Join(im.save(ctx, next, events), ErrInterrupted)
		}
		next.advance(meta)
		if streams.AnyCovers(im.Subjects, m.Subject()) {
			events, bytes = append(events, newEvent(m, meta, next)), bytes+len(m.Data())
		}
	}
	return im.save(ctx, next, events)
}

func nextIf(messages <-chan jetstream.Msg, wanted bool) jetstream.Msg {
	if !wanted || len(messages) == 0 {
		return nil
	}
	return <-messages
}

// check compares the subscription's position with the state of the stream. It is called at startup, and when no message
// has arrived for a while. In the latter case, the position should be at the end of the stream.
func (im *Importer) check(ctx context.Context, js jetstream.JetStream, starting bool) error {
	info, err := streams.Info(ctx, js, im.Stream)
	if err != nil {
		return err
	}
	justArrived := info.State.LastSeq > im.at.Sequence && (starting || info.TimeStamp.Sub(info.State.LastTime) < checkEvery)
	if streams.Incarnation(info).UnixNano() != im.at.Incarnation || info.State.LastSeq != im.at.Sequence && !justArrived {
		return ErrInterrupted
	}
	if justArrived || !starting && info.TimeStamp.Sub(im.at.CompleteUntil) < saveEvery {
		return nil
	}
	next := im.at
	next.Lag, next.CompleteUntil = 0, info.TimeStamp
	return im.save(ctx, next, nil)
}
