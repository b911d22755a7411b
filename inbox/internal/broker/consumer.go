package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/streams"
)

// ErrConsumer means that an existing durable consumer is unsuitable for the worker, or that NATS refuses to create it.
var ErrConsumer = errors.New("inbox: consumer")

// consumerConfig returns the configuration of a new consumer. It has no BackOff, which would alter the delays of
// NakWithDelay. MaxDeliver is unlimited because a message that reaches it would stay in a work queue unnoticed; the
// worker counts attempts itself.
func (b *Broker) consumerConfig() jetstream.ConsumerConfig {
	return jetstream.ConsumerConfig{
		Durable:        b.cfg.Consumer,
		AckPolicy:      jetstream.AckExplicitPolicy,
		DeliverPolicy:  jetstream.DeliverAllPolicy,
		AckWait:        b.cfg.AckWait,
		MaxDeliver:     -1,
		MaxAckPending:  streams.MaxAckPending,
		FilterSubjects: b.cfg.FilterSubjects,
		PauseUntil:     b.paused,
		Metadata:       b.metadata(),
	}
}

// madeByJetbox reports whether jetbox created the consumer. NATS servers before 2.10 do not store a consumer's
// metadata, so a consumer also counts as jetbox's if its MaxAckPending has the value that jetbox sets.
func madeByJetbox(c jetstream.ConsumerConfig) bool {
	return c.Metadata[streams.MadeBy] != "" || c.MaxAckPending == streams.MaxAckPending
}

// ensureConsumer creates the durable consumer, or updates it if jetbox created it and its configuration differs. If the
// configuration already matches, nothing is written, so the worker needs no write permission.
//
// A starting worker replaces the consumer's subjects with its own. A reconnecting worker only adds its own, because a
// newer worker may have started in the meantime, as happens during a deployment.
func (b *Broker) ensureConsumer(ctx context.Context, js jetstream.JetStream) (jetstream.Consumer, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	info, err := Check(ctx, js, b.cfg.Stream, b.cfg.Consumer)
	if err != nil {
		return nil, err
	}
	if info == nil {
		cfg, err := b.newConsumerConfig(ctx)
		if err != nil {
			return nil, err
		}
		c, err := b.put(ctx, js, cfg, js.CreateConsumer)
		if !errors.Is(err, jetstream.ErrConsumerExists) {
			return c, err
		}
		// Another worker created the consumer first.
		if info, err = Check(ctx, js, b.cfg.Stream, b.cfg.Consumer); err != nil || info == nil {
			return nil, cmp.Or(err, errors.New("another process created and then deleted the consumer while this worker was creating it"))
		}
	}
	if err := b.checkOwner(info); err != nil {
		return nil, err
	}
	want := info.Config
	took, takes := streams.Filters(want), b.cfg.FilterSubjects
	if !madeByJetbox(want) {
		if b.serves(ctx, js, want) {
			return js.Consumer(ctx, b.cfg.Stream, b.cfg.Consumer)
		}
		want.MaxAckPending = streams.MaxAckPending
	}
	if b.joined && len(took) == 0 {
		takes = nil // the consumer already receives all subjects
	} else if b.joined {
		takes = Widest(append(took, takes...))
	}
	if want.AckWait == b.cfg.AckWait && slices.Equal(took, takes) && !b.strays {
		return js.Consumer(ctx, b.cfg.Stream, b.cfg.Consumer)
	}
	if streams.Gained(takes, took) {
		b.cfg.Log.LogAttrs(ctx, slog.LevelWarn, "some subjects were removed from the consumer and need another consumer. Until "+
			"one exists, their messages are dropped if the stream has interest retention, and kept otherwise",
			slog.String("stream", b.cfg.Stream), slog.Any("has", took), slog.Any("wants", takes))
	}
	if b.strays { // the strays' subjects may have been removed from the consumer earlier, so do not rely on its current filters
		took = nil
	}
	anew, err := hasMore(ctx, js, b.cfg.Stream, took, takes)
	// Check the removed subjects too. Unless the consumer is recreated, their unacknowledged messages would be
	// redelivered forever and count toward MaxAckPending.
	if err == nil && !anew && info.NumAckPending > 0 {
		anew, err = hasMore(ctx, js, b.cfg.Stream, takes, took)
	}
	if err != nil {
		return nil, fmt.Errorf("consumer: check for messages on the added or removed subjects: %w", err)
	}
	want.AckWait, want.FilterSubject, want.FilterSubjects = b.cfg.AckWait, "", takes
	var c jetstream.Consumer
	if anew {
		c, err = b.recreate(ctx, js, want)
	} else {
		c, err = b.put(ctx, js, want, js.CreateOrUpdateConsumer)
	}
	// Repair the consumer only on a work queue, because other streams may drop messages when a consumer is deleted.
	if hasLostDirectory(err) && isWorkQueue(ctx, js, b.cfg.Stream) {
		b.cfg.Log.LogAttrs(ctx, slog.LevelWarn, "NATS has lost the consumer's files and cannot update it, so the worker is recreating it",
			slog.String("stream", b.cfg.Stream), slog.Any("error", err))
		return b.recreate(ctx, js, want)
	}
	return c, err
}

// recreate deletes the consumer, and creates it again with the configuration want.
func (b *Broker) recreate(ctx context.Context, js jetstream.JetStream, want jetstream.ConsumerConfig) (jetstream.Consumer, error) {
	if err := js.DeleteConsumer(ctx, b.cfg.Stream, b.cfg.Consumer); err != nil && !errors.Is(err, jetstream.ErrConsumerNotFound) {
		return nil, fmt.Errorf("delete the consumer in order to recreate it: %w", err)
	}
	return b.put(ctx, js, want, js.CreateOrUpdateConsumer)
}

// hasLostDirectory reports whether an update failed because the consumer's directory is missing on the server.
//
// When nats-server deletes a consumer, it releases the name before it removes the directory. If another worker creates
// the consumer in between, the new consumer loses its directory. It still delivers messages, but all updates fail.
func hasLostDirectory(err error) bool {
	e, ok := errors.AsType[*jetstream.APIError](err)
	return ok && e.ErrorCode == jetstream.JSErrCodeConsumerCreate &&
		(strings.Contains(e.Description, "no such file or directory") || strings.Contains(e.Description, "cannot find the path")) // Unix, Windows
}

// isWorkQueue reports whether the stream is a work queue. It returns false if the stream's info cannot be read.
func isWorkQueue(ctx context.Context, js jetstream.JetStream, stream string) bool {
	s, err := js.Stream(ctx, stream)
	return err == nil && s.CachedInfo().Config.Retention == jetstream.WorkQueuePolicy
}

// serves reports whether the worker can use an existing consumer, created by another program, in its current
// configuration. The consumer must cover all of the worker's subjects that exist in the stream. The worker avoids
// updating such a consumer, because the other program may recreate the consumer whenever that program starts.
func (b *Broker) serves(ctx context.Context, js jetstream.JetStream, have jetstream.ConsumerConfig) bool {
	if have.AckWait != b.cfg.AckWait && b.cfg.AckWait != DefaultAckWait {
		return false
	}
	var has []string
	// If the worker is not permitted to read the stream's subjects, the consumer must cover all of the worker's
	// subjects.
	if s, err := js.Stream(ctx, b.cfg.Stream); err == nil {
		has = s.CachedInfo().Config.Subjects
	}
	return !slices.ContainsFunc(b.cfg.FilterSubjects, func(want string) bool {
		there := slices.DeleteFunc(slices.Clone(has), func(s string) bool { return !streams.Covers(want, s) })
		if len(there) == 0 {
			there = []string{want}
		}
		return streams.Gained(streams.Filters(have), there)
	})
}

// put creates or updates a consumer by calling change. It adapts the configuration to the limits and features of the
// NATS server.
func (b *Broker) put(ctx context.Context, js jetstream.JetStream, want jetstream.ConsumerConfig,
	change func(context.Context, string, jetstream.ConsumerConfig) (jetstream.Consumer, error),
) (jetstream.Consumer, error) {
	c, err := change(ctx, b.cfg.Stream, want)
	if e, ok := errors.AsType[*jetstream.APIError](err); ok && e.ErrorCode == 10121 { // MaxAckPending exceeds the server's limit
		limit := e.Description[strings.LastIndexByte(e.Description, ' ')+1:]
		want.MaxAckPending, _ = strconv.Atoi(limit) // zero lets the server choose
		b.cfg.Log.LogAttrs(ctx, slog.LevelWarn, "NATS allows fewer unacknowledged messages than the worker requested: if that many "+
			"are waiting for a retry, all other messages are blocked",
			slog.Int("wants", streams.MaxAckPending), slog.String("limit", e.Description))
		c, err = change(ctx, b.cfg.Stream, want)
	}
	if errors.Is(err, jetstream.ErrConsumerMultipleFilterSubjectsNotSupported) { // the server has ignored the filters
		if len(want.FilterSubjects) > 1 {
			return nil, errors.Join(fmt.Errorf("%w %s needs the subjects %s, but NATS %s supports only one subject per consumer. "+
				"Use NATS 2.10 or newer, or give the worker a single subject (FilterSubjects, or worker.subjects in jetbox.yaml)", ErrConsumer, b.cfg.Consumer, strings.Join(want.FilterSubjects, ", "), js.Conn().ConnectedServerVersion()),
				js.DeleteConsumer(ctx, b.cfg.Stream, b.cfg.Consumer)) // a consumer without filters would conflict with all other consumers
		}
		want.FilterSubject, want.FilterSubjects = want.FilterSubjects[0], nil
		c, err = js.CreateOrUpdateConsumer(ctx, b.cfg.Stream, want)
	}
	return c, b.refused(ctx, js, err)
}

// hasMore reports whether a work queue contains messages that match the filter list "now" but not the filter list
// "before".
//
// If there are such messages, the consumer must be recreated rather than updated. An updated consumer would not deliver
// the messages of an added subject, because it has already skipped them. It would also keep the messages of a removed
// subject that it has already delivered. The drawback of recreating the consumer is that the messages that other
// workers have in flight are delivered again.
//
// For a stream that is not a work queue, hasMore returns false. There, the relay detects and republishes the skipped
// messages.
func hasMore(ctx context.Context, js jetstream.JetStream, stream string, before, now []string) (bool, error) {
	s, err := js.Stream(ctx, stream)
	if err != nil || s.CachedInfo().Config.Retention != jetstream.WorkQueuePolicy {
		return false, err
	}
	if len(now) == 0 {
		now = []string{">"}
	}
	for _, filter := range now {
		if streams.FiltersTake(before, filter) {
			continue
		}
		info, err := s.Info(ctx, jetstream.WithSubjectFilter(filter))
		if err != nil {
			return false, err
		}
		for subject := range info.State.Subjects {
			if !streams.FiltersTake(before, subject) {
				return true, nil
			}
		}
	}
	return false, nil
}

// refused wraps err in ErrConsumer if retrying the request cannot succeed.
func (b *Broker) refused(ctx context.Context, js jetstream.JetStream, err error) error {
	if err == nil || errors.Is(err, jetstream.ErrConsumerExists) {
		return err
	}
	if overlaps(err) {
		return fmt.Errorf("%w %s overlaps with another consumer on the subjects %s, but a work queue allows only one consumer per "+
			"subject. %s. Give this worker subjects that no other consumer has (FilterSubjects, or worker.subjects in jetbox.yaml), "+
			"or use the other consumer's name to share its messages (Consumer, or worker.consumer): %w",
			ErrConsumer, b.cfg.Consumer, strings.Join(b.cfg.FilterSubjects, ", "), others(ctx, js, b.cfg.Stream), err)
	}
	e, ok := errors.AsType[*jetstream.APIError](err)
	// Another worker may have just deleted the consumer. In that case, the next connection recreates it.
	removed := errors.Is(err, jetstream.ErrConsumerDoesNotExist)
	if ok && !removed && (e.Code == 400 && e.ErrorCode != streams.NoPeers || e.ErrorCode == jetstream.JSErrCodeOverlappingFilterSubjects) {
		return fmt.Errorf("%w: %w", ErrConsumer, err)
	}
	return fmt.Errorf("consumer: %w", err)
}

func others(ctx context.Context, js jetstream.JetStream, stream string) string {
	_, list, err := consumersOf(ctx, js, stream)
	if err != nil {
		return "The stream's consumers cannot be listed: " + err.Error()
	}
	names := make([]string, len(list))
	for i, c := range list {
		names[i] = fmt.Sprintf("%s (%s)", c.Name, cmp.Or(strings.Join(streams.Filters(c.Config), ", "), "all subjects"))
	}
	return fmt.Sprintf("Stream %s has %s", stream, strings.Join(names, ", "))
}

func consumersOf(ctx context.Context, js jetstream.JetStream, stream string) ([]string, []*jetstream.ConsumerInfo, error) {
	s, err := js.Stream(ctx, stream)
	if err != nil {
		return nil, nil, err
	}
	lister := s.ListConsumers(ctx)
	var list []*jetstream.ConsumerInfo
	for c := range lister.Info() {
		list = append(list, c)
	}
	return s.CachedInfo().Config.Subjects, list, lister.Err()
}

// unfit lists the settings of an existing consumer that would break the worker's guarantees. The worker does not change
// these settings, because an operator has chosen them.
func unfit(have jetstream.ConsumerConfig) []string {
	var wrong []string
	check := func(ok bool, field string, got, want any) {
		if !ok {
			wrong = append(wrong, fmt.Sprintf("%s %v (want %v)", field, got, want))
		}
	}
	check(have.AckPolicy == jetstream.AckExplicitPolicy, "AckPolicy", have.AckPolicy, "explicit")
	check(have.DeliverPolicy == jetstream.DeliverAllPolicy, "DeliverPolicy", have.DeliverPolicy, "all")
	check(have.ReplayPolicy == jetstream.ReplayInstantPolicy, "ReplayPolicy", have.ReplayPolicy, "instant")
	check(have.MaxDeliver == -1, "MaxDeliver", have.MaxDeliver, -1)
	check(len(have.BackOff) == 0, "BackOff", have.BackOff, "none")
	check(have.DeliverSubject == "", "DeliverSubject", have.DeliverSubject, "none")
	check(!have.HeadersOnly, "HeadersOnly", have.HeadersOnly, false)
	check(len(have.PriorityGroups) == 0, "PriorityGroups", have.PriorityGroups, "none")
	check(have.MaxRequestExpires == 0 || have.MaxRequestExpires >= time.Second, "MaxRequestExpires", have.MaxRequestExpires, "at least 1s")
	return wrong
}

// Check returns an error that wraps ErrConsumer if the consumer exists and a worker would reject it. A missing consumer
// is not an error, because the worker creates it.
func Check(ctx context.Context, js jetstream.JetStream, stream, consumer string) (*jetstream.ConsumerInfo, error) {
	c, err := js.Consumer(ctx, stream, consumer)
	if errors.Is(err, jetstream.ErrConsumerNotFound) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("inbox: look up consumer: %w", err)
	}
	info := c.CachedInfo()
	if wrong := unfit(info.Config); len(wrong) > 0 {
		return info, fmt.Errorf("%w %s of stream %s already exists with %s: delete it, or use another consumer name", ErrConsumer, consumer, stream, strings.Join(wrong, ", "))
	}
	return info, nil
}

// Widest removes the subjects that another subject in the list covers, because NATS rejects overlapping filters.
func Widest(subjects []string) []string {
	subjects = slices.Compact(slices.Sorted(slices.Values(subjects)))
	return slices.DeleteFunc(slices.Clone(subjects), func(s string) bool {
		return slices.ContainsFunc(subjects, func(other string) bool { return other != s && streams.Covers(other, s) })
	})
}
