package outbox_test

import (
	"testing"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/outbox"
)

// A program of an earlier release knows one ledger for all streams.
func TestDeprecatedNames_MeanTheOnlyStream(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	l := newLab(t)
	l.relay(func(c *outbox.RelayConfig) { c.ConfirmConsumer, c.ConfirmStream = "w", "S" })
	l.insert(0, 1)
	l.waitCaughtUp()
	conn, err := pgx.ConnectConfig(t.Context(), l.db.Config().ConnConfig)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())

	last, err := outbox.LastBatch(t.Context(), conn)
	if newest := ask[int64](l, `SELECT max(seq) FROM jetbox.relay_batch`); err != nil || last != newest {
		t.Errorf("LastBatch = %d, %v, want %d", last, err, newest)
	}
	plan, err := outbox.PlanReplay(t.Context(), conn, outbox.ReplayFrom{Batch: last})
	if err != nil || plan.Messages != 1 || plan.AfterBatch != last-1 {
		t.Errorf("PlanReplay = %+v, %v, want one message after batch %d", plan, err, last-1)
	}
	trace, err := outbox.ReadTrace(t.Context(), conn, ask[uuid.UUID](l, `SELECT message_id FROM jetbox.outbox`))
	if err != nil || len(trace) != 1 || trace[0].Streams[l.stream.Name].LastSeq != 1 {
		t.Errorf("ReadTrace = %+v, %v, want the stream", trace, err)
	}
	l.replay(outbox.Replay{AfterBatch: 0})
	testenv.Eventually(t, "the replay", func() bool { return len(l.stored()) == 2 })
}
