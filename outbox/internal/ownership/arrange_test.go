package ownership

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/outbox/internal/declared"
	"github.com/jetboxhq/jetbox/outbox/internal/postgres"
	"github.com/jetboxhq/jetbox/outbox/internal/relaytest"
)

// mute is a JetStream in which one stream does not respond, as during a leader election.
type mute struct {
	jetstream.JetStream
	stream string
}

func (m *mute) Stream(ctx context.Context, name string) (jetstream.Stream, error) {
	if name == m.stream {
		return nil, nats.ErrTimeout
	}
	return m.JetStream.Stream(ctx, name)
}

func TestArrange_TriesAgainWhileAnOldStreamDoesNotAnswer(t *testing.T) {
	t.Parallel()
	db, nc, subject := testenv.Database(t), testenv.NATS(t), testenv.Subject(t)
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	stream := func(name string) jetstream.StreamConfig {
		cfg := streams.Default()
		cfg.Name, cfg.Subjects = strings.ToUpper(subject)+name, []string{subject + ".>"}
		// The error is ignored, because the stream may never have been created.
		t.Cleanup(func() { _ = js.DeleteStream(context.Background(), cfg.Name) })
		return cfg
	}
	old, renamed := stream(""), stream("-NEW")
	arrange := func(js jetstream.JetStream, cfg jetstream.StreamConfig) error {
		conn, err := pgx.ConnectConfig(t.Context(), db.Config().ConnConfig)
		if err != nil {
			t.Fatal(err)
		}
		defer postgres.Close(conn)
		o := &Owner{NC: nc, JS: js, Streams: declared.New([]jetstream.StreamConfig{cfg}), Log: slog.New(slog.DiscardHandler)}
		return o.Arrange(t.Context(), conn, false)
	}
	if err := arrange(js, old); err != nil {
		t.Fatal(err)
	}
	if err := arrange(&mute{js, old.Name}, renamed); !errors.Is(err, nats.ErrTimeout) || errors.Is(err, streams.ErrConfig) {
		t.Errorf("arrange = %v, want an error after which the relay tries again", err)
	}
	if err := arrange(js, renamed); err != nil {
		t.Errorf("arrange = %v, once the stream answers", err)
	}
}

// A subject was moved to a new stream, and NATS was then restored from a backup taken before that stream was created.
func TestArrange_CreatesAMissingStreamWhoseSubjectIsBackInTheOldStream(t *testing.T) {
	t.Parallel()
	db, nc := testenv.Database(t), testenv.NATS(t)
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	subject := testenv.Subject(t)
	stream := func(name string, subjects ...string) jetstream.StreamConfig {
		cfg := streams.Default()
		cfg.Name, cfg.Subjects = strings.ToUpper(subject)+name, subjects
		t.Cleanup(func() { _ = js.DeleteStream(context.Background(), cfg.Name) }) // the stream may never have been created
		return cfg
	}
	arrange := func(configs ...jetstream.StreamConfig) {
		o := &Owner{NC: nc, JS: js, Streams: declared.New(configs), Log: slog.New(slog.DiscardHandler)}
		if err := o.Arrange(t.Context(), relaytest.Connect(t, db), false); err != nil {
			t.Fatal(err)
		}
	}
	arrange(stream("", subject+".a", subject+".b"))
	missing := stream("-NEW", subject+".b")
	testenv.Exec(t, db, `INSERT INTO jetbox.relay_batch (stream, seq, epoch, snap, n, stream_created) VALUES ($1, 1, 0, '1:1:', 0, 1)`, missing.Name)
	testenv.Exec(t, db, `UPDATE jetbox.relay_lease SET nats_server = 'before the restart'`)

	arrange(stream("", subject+".a"), missing)
	if got, err := js.StreamNameBySubject(t.Context(), subject+".b"); got != missing.Name {
		t.Errorf("the subject belongs to stream %q (%v), want %s", got, err, missing.Name)
	}
}
