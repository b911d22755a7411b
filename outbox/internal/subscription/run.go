package subscription

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/cenkalti/backoff/v7"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/job/wildcard"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/internal/wait"
	"github.com/jetboxhq/jetbox/outbox/internal/metrics"
)

// Run imports events until ctx is done.
func (r *Runner) Run(ctx context.Context) {
	r.progressed, r.readUntil = time.Now(), time.Now()
	r.Metrics.Measure(metrics.Progress{})
	defer r.Metrics.Remove()
	var watching sync.WaitGroup
	defer watching.Wait()
	watching.Go(func() { r.watch(ctx) })
	pause := backoff.NewExponentialBackOff()
	pause.InitialInterval, pause.MaxInterval = 50*time.Millisecond, 5*time.Second
	for ; ctx.Err() == nil; wait.Sleep(ctx, pause.NextBackOff()) {
		if r.runOnce(ctx) {
			pause.Reset()
		}
	}
}

// runOnce runs an importer until it fails, and records why. It reports whether the importer made any progress.
func (r *Runner) runOnce(ctx context.Context) (progressed bool) {
	before := r.progressed // only this goroutine changes it
	conn, err := r.Connect(ctx)
	if err == nil {
		defer func() { _ = database.Close(ctx, conn) }() // the server notices a closed socket too
		err = (&Importer{Runner: r, Conn: conn}).run(ctx)
	}
	if ctx.Err() == nil && r.noteError(ctx, err) && conn != nil && !conn.IsClosed() {
		r.record(ctx, conn)
	}
	return r.progressed.After(before)
}

// run imports events until ctx is done or an error occurs.
func (im *Importer) run(ctx context.Context) (err error) {
	if err := im.load(ctx); err != nil {
		return err
	}
	im.noteLag(im.at)
	if im.imports, err = im.wanted(ctx); err != nil {
		return err
	}
	nc, err := im.Dial()
	if err != nil {
		return err
	}
	defer nc.Close()
	defer func() { err = Explain(nc, err) }()
	js, err := streams.Open(nc, im.APIPrefix)
	if err != nil {
		return err
	}
	stream, err := Open(ctx, js, im.Stream, im.Subjects)
	if err != nil {
		return err
	}
	im.measureLag(stream.CachedInfo())
	if err := im.locate(ctx, stream); err != nil {
		im.noteLag(im.at)
		return err
	}
	return im.read(ctx, js, stream)
}

// Explain adds the server's last error to a timeout. If a user lacks the permission for a request, NATS does not reply to it, and
// reports the violation separately.
func Explain(nc *nats.Conn, err error) error {
	if last := nc.LastError(); last != nil && (errors.Is(err, context.DeadlineExceeded) || errors.Is(err, errSilent)) {
		return fmt.Errorf("%w, after NATS reported: %w", err, last)
	}
	return err
}

// measureLag reports how many messages the stream has beyond the position.
func (im *Importer) measureLag(info *jetstream.StreamInfo) {
	im.at.Lag = min(info.State.Msgs, info.State.LastSeq-min(info.State.LastSeq, im.at.Sequence))
	im.noteLag(im.at)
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
		if c := info.Config; len(c.Subjects) > 0 && len(c.Sources) == 0 && c.SubjectTransform == nil && !wildcard.Overlap(c.Subjects, []string{s}) {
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
	messages, release, err := receive(ctx, stop, js.Conn(), im.APIPrefix, stream, im.at.Sequence+1)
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
func (im *Importer) importBatch(ctx context.Context, first *nats.Msg, more <-chan *nats.Msg) error {
	var events []event
	next, count, bytes := im.at, 0, 0
	foreign := false // the batch has a message on a subject that is not configured
	save := func() error {
		if foreign {
			if err := im.checkRequests(ctx); err != nil {
				return err
			}
		}
		return im.save(ctx, next, events)
	}
	for m := first; m != nil; m = nextIf(more, count < batchMessages && bytes < batchBytes) {
		count++
		meta, err := m.Metadata()
		if err != nil {
			return err
		}
		if !next.follows(meta.Sequence.Stream) {
			if next.Sequence == im.at.Sequence {
				return ErrInterrupted
			}
			return cmp.Or(save(), ErrInterrupted)
		}
		next.advance(meta)
		foreign = foreign || !wildcard.AnyCovers(im.Subjects, m.Subject)
		if wildcard.AnyCovers(im.imports, m.Subject) {
			events, bytes = append(events, newEvent(m, meta, next)), bytes+len(m.Data)
		}
	}
	return save()
}

func nextIf(messages <-chan *nats.Msg, wanted bool) *nats.Msg {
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
	im.measureLag(info)
	justArrived := info.State.LastSeq > im.at.Sequence && (starting || info.TimeStamp.Sub(info.State.LastTime) < checkEvery)
	if streams.Incarnation(info).UnixNano() != im.at.Incarnation || (info.State.LastSeq != im.at.Sequence || im.at.Expected > 0) && !justArrived {
		return ErrInterrupted
	}
	if justArrived {
		return nil
	}
	if !starting && !im.hasProblem() && info.TimeStamp.Sub(im.at.CompleteUntil) < saveEvery {
		im.noteProgress(ctx, im.at)
		return nil
	}
	next := im.at
	next.Lag, next.CompleteUntil = 0, info.TimeStamp
	return im.save(ctx, next, nil)
}
