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
	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/outbox/internal/declared"
	"github.com/jetboxhq/jetbox/outbox/internal/postgres"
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
