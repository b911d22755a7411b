package doctor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/streams"
)

// largest is what the outbox lets through: payload, headers, and what jetbox adds.
const largest = 900_000 + 8192 + 1024

// NATS looks at the server, the streams and the worker's consumer.
func NATS(ctx context.Context, js jetstream.JetStream, cfg Config) ([]Finding, error) {
	var found findings
	most, version := js.Conn().MaxPayload(), js.Conn().ConnectedServerVersion()
	found.note(most < largest, Error, "max_payload",
		fmt.Sprintf("the server's max_payload is %d, and the outbox takes messages of %d", most, largest), "set max_payload: 1MB in the server's configuration")
	var major, minor int
	_, err := fmt.Sscanf(version, "%d.%d", &major, &minor)
	found.note(err == nil && (major < 2 || major == 2 && minor < 12), Warning, "nats_version",
		"NATS "+version+" has no batches: the relay publishes one by one", "use NATS 2.15 or newer")
	account, err := js.AccountInfo(ctx)
	if f, is := JetStreamOff(err); is {
		return append(found, f), nil
	}
	if err != nil {
		found.note(true, Error, "nats_permissions", "the JetStream API does not answer: "+err.Error(),
			"give this NATS user the permissions that deploy/nats-permissions.conf lists for its daemon")
		return found, nil
	}
	found.limits(account.Limits, cfg.Streams)
	for _, want := range cfg.Streams {
		if err := found.stream(ctx, js, want, cfg.VerifyStreams); err != nil {
			return found, fmt.Errorf("doctor: stream %s: %w", want.Name, err)
		}
	}
	err = found.consumer(ctx, js, cfg)
	return found, err
}

// JetStreamOff returns the finding about a NATS that answers and has no JetStream, if err says so.
func JetStreamOff(err error) (f Finding, is bool) {
	switch {
	case errors.Is(err, jetstream.ErrJetStreamNotEnabledForAccount):
		return Finding{
			Error, "jetstream", "JetStream is not enabled for this NATS account",
			"write jetstream: enabled into the account in the configuration of nats-server, and run nats-server --signal reload. An account with a JWT gets JetStream limits from nsc edit account",
		}, true
	case errors.Is(err, jetstream.ErrJetStreamNotEnabled), errors.Is(err, nats.ErrNoResponders):
		return Finding{
			Error, "jetstream", "JetStream is off on this NATS server",
			"start nats-server with -js. If another server has the JetStream, name its domain in NATS_DOMAIN",
		}, true
	}
	return f, false
}

// stream judges a stream that exists; the relay makes one that does not.
func (f *findings) stream(ctx context.Context, js jetstream.JetStream, want jetstream.StreamConfig, verifyOnly bool) error {
	s, err := js.Stream(ctx, want.Name)
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	err = streams.Ensure(ctx, js, []jetstream.StreamConfig{want}, true)
	if errors.Is(err, streams.ErrConfig) && !verifyOnly {
		_, err = streams.Plan(ctx, js, []jetstream.StreamConfig{want}) // the relay corrects what can be changed
	}
	switch {
	case errors.Is(err, streams.ErrNotReady):
		f.note(true, Error, "stream_interest", err.Error(), "start a worker before the relay")
	case errors.Is(err, streams.ErrConfig):
		f.note(true, Error, "stream", strings.ReplaceAll(err.Error(), "\n", "; "), "do what is said")
	case err != nil:
		return err
	default:
		has := s.CachedInfo().Config
		subjects, fix := streams.Untaken(has, want)
		f.note(len(subjects) > 0, Warning, "stream_subjects", fmt.Sprintf("stream %s was made by another program and takes %s: "+
			"other messages on %s wait in the outbox", want.Name, strings.Join(has.Subjects, ", "), strings.Join(subjects, ", ")), fix)
	}
	f.habits(s.CachedInfo())
	return nil
}

// habits are settings that work and will be regretted.
func (f *findings) habits(info *jetstream.StreamInfo) {
	c := info.Config
	name := "stream " + c.Name
	f.note(c.Duplicates < 30*time.Second, Warning, "duplicate_window",
		fmt.Sprintf("%s remembers message IDs for %s only: repeats reach the workers, whose inbox absorbs them", name, c.Duplicates), "write duplicate_window: 2m in jetbox.yaml")
	f.note(c.Retention == jetstream.LimitsPolicy && c.MaxAge <= 0 && c.MaxBytes <= 0 && c.MaxMsgs <= 0, Warning, "stream_unlimited",
		name+" keeps its messages forever, so it will fill the disk of NATS", "set a max_age for the stream in jetbox.yaml that is longer than any subscriber's downtime, such as max_age: 30d")
	since := streams.StandsIn(c)
	f.note(!since.IsZero(), Error, "stream_files", fmt.Sprintf("%s has been in memory since %s, because NATS restarted without it", name, since.Format(time.DateTime+" MST")),
		"if NATS has the wrong encryption key, restart it with the right one. If the server is new or has lost its disk, run: "+streams.RecreateCommand)
	f.note(c.Storage == jetstream.MemoryStorage && since.IsZero(), Warning, "memory_storage", name+" is kept in memory: a restart of the server empties it, and the relay publishes again",
		"write storage: file in jetbox.yaml, and empty and remove the stream")
	f.note(c.MaxMsgSize > 0 && c.MaxMsgSize < largest, Error, "max_msg_size",
		fmt.Sprintf("%s takes messages of %d bytes, and the outbox of %d", name, c.MaxMsgSize, largest), "nats stream edit "+c.Name+" --max-msg-size=-1")
	f.note(info.Cluster != nil && info.Cluster.Name != "" && c.Replicas < 3, Warning, "replicas",
		fmt.Sprintf("%s has replicas %d in a cluster: it stops when one of its servers stops", name, c.Replicas), "write replicas: 3 in jetbox.yaml")
	f.note(c.MaxBytes > 0 && info.State.Bytes > uint64(c.MaxBytes)/10*9, Warning, "stream_full",
		fmt.Sprintf("%s holds %d of %d bytes: the relay waits when it is full", name, info.State.Bytes, c.MaxBytes), "start more workers, or raise max_bytes")
}

func (f *findings) consumer(ctx context.Context, js jetstream.JetStream, cfg Config) error {
	info, err := inbox.CheckConsumer(ctx, js, cfg.Stream, cfg.Consumer)
	remove := fmt.Sprintf("nats consumer rm %s %s: the worker makes it anew", cfg.Stream, cfg.Consumer)
	switch {
	case errors.Is(err, inbox.ErrConsumer):
		f.note(true, Error, "consumer", err.Error(), remove)
	case errors.Is(err, jetstream.ErrStreamNotFound):
		makes := names(cfg.Streams)
		f.note(!slices.Contains(makes, cfg.Stream), Error, "worker_stream", "there is no stream "+cfg.Stream+", so the worker waits: the relay makes "+strings.Join(makes, ", "),
			"correct worker.stream in jetbox.yaml, or declare the stream for the relay")
	case err != nil:
		return fmt.Errorf("doctor: consumer: %w", err)
	case info != nil:
		lines := streams.Narrow(info.Config)
		f.note(len(lines) > 0, Warning, "consumer_limits", "consumer "+info.Name+" of stream "+info.Stream+": "+strings.Join(lines, "; "),
			"raise the limits of the server, or consumer_limits of the stream. Then "+remove)
	}
	return nil
}

func names(list []jetstream.StreamConfig) (names []string) {
	for _, s := range list {
		names = append(names, s.Name)
	}
	return names
}

// limits names what the NATS account allows less of than the settings ask for.
func (f *findings) limits(l jetstream.AccountLimits, want []jetstream.StreamConfig) {
	f.note(l.MaxAckPending > 0 && l.MaxAckPending < streams.MaxAckPending, Warning, "nats_account",
		fmt.Sprintf("the NATS account lets a consumer have %d messages in hand, and a worker asks for %d: if so many wait for their next attempt, all others wait too",
			l.MaxAckPending, streams.MaxAckPending), fmt.Sprintf("raise max_ack_pending of the account to %d", streams.MaxAckPending))
	for _, s := range want {
		most := l.StoreMaxStreamBytes
		if l.MaxStore > 0 && (most <= 0 || l.MaxStore < most) {
			most = l.MaxStore
		}
		f.note(most > 0 && s.MaxBytes > most, Error, "nats_account",
			fmt.Sprintf("the NATS account allows %d bytes, and jetbox.yaml asks for max_bytes %d for stream %s", most, s.MaxBytes, s.Name),
			"write a smaller max_bytes, or raise the limit of the account")
	}
}
