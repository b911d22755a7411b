package repair

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/outbox/internal/ledger"
	"github.com/jetboxhq/jetbox/outbox/internal/metrics"
	"github.com/jetboxhq/jetbox/outbox/internal/relaytest"
)

// someStream is a fake stream with a fixed state.
type someStream struct {
	jetstream.Stream
	info jetstream.StreamInfo
}

func (s someStream) CachedInfo() *jetstream.StreamInfo { return &s.info }

// oneStream is a fake JetStream that returns the same stream for every name.
type oneStream struct {
	jetstream.JetStream
	info jetstream.StreamInfo
}

func (js oneStream) Stream(context.Context, string) (jetstream.Stream, error) {
	return someStream{info: js.info}, nil
}

// According to the ledger, the stream was created by jetbox and has ten messages.
func TestCheckLoss_TakesNoOtherAnswerForALoss(t *testing.T) {
	t.Parallel()
	made := func(id string) jetstream.StreamConfig {
		return jetstream.StreamConfig{Metadata: map[string]string{streams.MadeBy: id}}
	}
	first := time.Now()
	for name, tt := range map[string]struct {
		info jetstream.StreamInfo
		want error
	}{
		"a replica that is behind, while no server leads": {jetstream.StreamInfo{Config: made("x"), Cluster: &jetstream.ClusterInfo{}}, streams.ErrNoLeader},
		"a server that has changed when it was made":      {jetstream.StreamInfo{Config: made("x"), Created: first.Add(time.Hour), State: jetstream.StreamState{LastSeq: 10}}, nil},
		"another stream of this name":                     {jetstream.StreamInfo{Config: made("y"), Created: first.Add(time.Hour), State: jetstream.StreamState{LastSeq: 10}}, ledger.ErrRewound},
		"a shorter one":                                   {jetstream.StreamInfo{Config: made("x"), State: jetstream.StreamState{LastSeq: 9}}, ledger.ErrRewound},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			conn := relaytest.Connect(t, testenv.Database(t))
			if _, err := conn.Exec(t.Context(), `INSERT INTO jetbox.relay_batch (stream, seq, epoch, snap, n, stream_created, stream_seq) VALUES ('S', 1, 1, '9:9:', 10, $1, 10)`,
				streams.Incarnation(&jetstream.StreamInfo{Config: made("x"), Created: first}).UnixNano()); err != nil {
				t.Fatal(err)
			}
			l := Losses{JS: oneStream{info: tt.info}, Log: slog.New(slog.DiscardHandler), Metrics: metrics.New()}
			if err := l.Check(t.Context(), conn, "S", 0); !errors.Is(err, tt.want) {
				t.Errorf("check = %v, want %v", err, tt.want)
			}
		})
	}
}
