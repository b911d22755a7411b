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

// ErrConsumer reports a durable consumer that exists and is not fit for the worker, or that the broker refuses to make.
var ErrConsumer = errors.New("inbox: consumer")

// consumerConfig has no BackOff: it would change the delays of NakWithDelay. MaxDeliver is unlimited because a message
// that reaches it stays in a work queue, unseen: the worker counts.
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
		Metadata:       b.owner.Mark(map[string]string{streams.MadeBy: "worker"}),
	}
}

// madeByJetbox reports whether jetbox created the consumer. Servers before 2.10 keep no metadata, so MaxAckPending
// counts too.
func madeByJetbox(c jetstream.ConsumerConfig) bool {
	return c.Metadata[streams.MadeBy] != "" || c.MaxAckPending == streams.MaxAckPending
}

// ensureConsumer makes the durable consumer, or changes what differs in one that jetbox has made. If nothing differs it
// only reads, so the worker then needs no right to write. A worker that starts decides which subjects the consumer
// takes. One that connects again only adds its own: another worker may have started since, as in a deployment.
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
		// Another worker was faster.
		if info, err = Check(ctx, js, b.cfg.Stream, b.cfg.Consumer); err != nil || info == nil {
			return nil, cmp.Or(err, errors.New("consumer: it was made and removed at this moment"))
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
		takes = nil // it takes all
	} else if b.joined {
		takes = Widest(append(took, takes...))
	}
	if want.AckWait == b.cfg.AckWait && slices.Equal(took, takes) && !b.strays {
		return js.Consumer(ctx, b.cfg.Stream, b.cfg.Consumer)
	}
	if streams.Gained(takes, took) {
		b.cfg.Log.LogAttrs(ctx, slog.LevelWarn, "consumer no longer takes some subjects, so another one has to. Until then an interest stream drops their messages, and other streams keep them",
			slog.String("stream", b.cfg.Stream), slog.Any("has", took), slog.Any("wants", takes))
	}
	if b.strays { // perhaps of subjects that it lost before
		took = nil
	}
	anew, err := hasMore(ctx, js, b.cfg.Stream, took, takes)
	if err == nil && !anew && info.NumAckPending > 0 { // these would come again and again, and count for MaxAckPending
		anew, err = hasMore(ctx, js, b.cfg.Stream, takes, took)
	}
	if err != nil {
		return nil, fmt.Errorf("consumer: look for messages of the subjects that change: %w", err)
	}
	if anew {
		if err := js.DeleteConsumer(ctx, b.cfg.Stream, b.cfg.Consumer); err != nil && !errors.Is(err, jetstream.ErrConsumerNotFound) {
			return nil, fmt.Errorf("consumer: make it anew for other subjects: %w", err)
		}
	}
	want.AckWait, want.FilterSubject, want.FilterSubjects = b.cfg.AckWait, "", takes
	return b.put(ctx, js, want, js.CreateOrUpdateConsumer)
}

// serves reports whether a consumer that another program has made can stay as it is: the program may make it again at
// each start. It has to take what the worker wants of the subjects that the stream has.
func (b *Broker) serves(ctx context.Context, js jetstream.JetStream, have jetstream.ConsumerConfig) bool {
	if have.AckWait != b.cfg.AckWait && b.cfg.AckWait != DefaultAckWait {
		return false
	}
	var has []string
	if s, err := js.Stream(ctx, b.cfg.Stream); err == nil { // else the worker may not look: it then asks for all that it wants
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

// put creates or updates a consumer with change, within the limits and features of this server.
func (b *Broker) put(ctx context.Context, js jetstream.JetStream, want jetstream.ConsumerConfig,
	change func(context.Context, string, jetstream.ConsumerConfig) (jetstream.Consumer, error),
) (jetstream.Consumer, error) {
	c, err := change(ctx, b.cfg.Stream, want)
	if e, ok := errors.AsType[*jetstream.APIError](err); ok && e.ErrorCode == 10121 { // above its MaxAckPending
		limit := e.Description[strings.LastIndexByte(e.Description, ' ')+1:]
		want.MaxAckPending, _ = strconv.Atoi(limit) // zero lets the server choose
		b.cfg.Log.LogAttrs(ctx, slog.LevelWarn, "NATS allows fewer messages in hand than a worker asks for: if so many wait for their next attempt, all others wait too",
			slog.Int("wants", streams.MaxAckPending), slog.String("limit", e.Description))
		c, err = change(ctx, b.cfg.Stream, want)
	}
	if errors.Is(err, jetstream.ErrConsumerMultipleFilterSubjectsNotSupported) { // the server has left them out
		if len(want.FilterSubjects) > 1 {
			return nil, errors.Join(fmt.Errorf("%w %s takes %s: NATS %s knows one subject for a consumer. Use NATS 2.10 or newer, or give the worker one subject "+
				"(FilterSubjects; in jetbox.yaml worker.subjects)", ErrConsumer, b.cfg.Consumer, strings.Join(want.FilterSubjects, ", "), js.Conn().ConnectedServerVersion()),
				js.DeleteConsumer(ctx, b.cfg.Stream, b.cfg.Consumer)) // it takes all, and would keep others out
		}
		want.FilterSubject, want.FilterSubjects = want.FilterSubjects[0], nil
		c, err = js.CreateOrUpdateConsumer(ctx, b.cfg.Stream, want)
	}
	return c, b.refused(ctx, js, err)
}

// hasMore reports whether a work queue holds messages of subjects that now covers, and before does not. A consumer that
// gains such subjects has passed these messages over, and one that loses them keeps those that it has delivered, so only a
// new one is right. What other workers have in hand then comes twice. In other streams the relay finds what was passed over.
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

// refused marks what the broker will refuse again.
func (b *Broker) refused(ctx context.Context, js jetstream.JetStream, err error) error {
	if err == nil || errors.Is(err, jetstream.ErrConsumerExists) {
		return err
	}
	if overlaps(err) {
		return fmt.Errorf("%w %s takes %s, and so does another: a work queue gives each message to one consumer. %s. "+
			"Give this worker subjects that no other consumer has (FilterSubjects; in jetbox.yaml worker.subjects), "+
			"or the other consumer's name, to share its messages (Consumer; worker.consumer): %w",
			ErrConsumer, b.cfg.Consumer, strings.Join(b.cfg.FilterSubjects, ", "), others(ctx, js, b.cfg.Stream), err)
	}
	e, ok := errors.AsType[*jetstream.APIError](err)
	removed := errors.Is(err, jetstream.ErrConsumerDoesNotExist) // by another worker, just now: the next session makes it
	if ok && !removed && (e.Code == 400 && e.ErrorCode != streams.NoPeers || e.ErrorCode == jetstream.JSErrCodeOverlappingFilterSubjects) {
		return fmt.Errorf("%w: %w", ErrConsumer, err)
	}
	return fmt.Errorf("consumer: %w", err)
}

func others(ctx context.Context, js jetstream.JetStream, stream string) string {
	_, list, err := consumersOf(ctx, js, stream)
	if err != nil {
		return "Its consumers cannot be listed: " + err.Error()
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

// unfit names each field of have that breaks a promise of the worker. A person has set them, so they stay.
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
	check(have.MaxRequestExpires == 0 || have.MaxRequestExpires >= time.Second, "MaxRequestExpires", have.MaxRequestExpires, "a second or more")
	return wrong
}

// Check reports why a worker would refuse the consumer that exists, as an error that wraps ErrConsumer. One
// that does not exist is fine: the worker makes it.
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
		return info, fmt.Errorf("%w %s of stream %s exists with %s: delete it, or name another", ErrConsumer, consumer, stream, strings.Join(wrong, ", "))
	}
	return info, nil
}

// Widest returns subjects without those that another one covers: the broker refuses filters that overlap.
func Widest(subjects []string) []string {
	subjects = slices.Compact(slices.Sorted(slices.Values(subjects)))
	return slices.DeleteFunc(slices.Clone(subjects), func(s string) bool {
		return slices.ContainsFunc(subjects, func(other string) bool { return other != s && streams.Covers(other, s) })
	})
}
