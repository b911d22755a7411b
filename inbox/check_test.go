package inbox_test

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/tracelog"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestOwnTransaction_StartsNoDuplicateOrPausedJobWhileChecksAreShared(t *testing.T) {
	t.Parallel()
	e := newEnv(t)
	var pauseAfterCheck atomic.Bool
	trace := func(ctx context.Context, _ tracelog.LogLevel, event string, data map[string]any) {
		if sql, _ := data["sql"].(string); event == "BatchQuery" && strings.Contains(sql, "start_facts") && pauseAfterCheck.Swap(false) {
			if _, err := e.db.Exec(ctx, `SELECT jetbox.set_subject_pause('>', '', '', '.', '1 hour', 'test')`); err != nil {
				t.Error(err)
			}
			time.Sleep(150 * time.Millisecond) // as if the job had to wait for a connection
		}
	}
	cfg := e.db.Config()
	cfg.ConnConfig.Tracer = &tracelog.TraceLog{Logger: tracelog.LoggerFunc(trace), LogLevel: tracelog.LogLevelInfo}
	db, err := pgxpool.NewWithConfig(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(db.Close)

	var calls atomic.Int32
	e.startReady(db, e.config(), inbox.HandleTx(e.subject("n"), func(ctx context.Context, tx pgx.Tx, m inbox.Message[[]byte]) (none, error) {
		calls.Add(1)
		if string(m.Payload) == "long" {
			<-t.Context().Done()
		}
		_, err := tx.Exec(ctx, `INSERT INTO effect (message_id, note) VALUES ($1, current_setting('jetbox.message'))`, m.ID)
		return none{}, err
	}).OwnTransaction())
	const long = 3 // with these jobs running, every further job uses the shared check
	for range long {
		e.publish("n", "long")
	}
	testenv.Eventually(t, "the long jobs to start", func() bool { return calls.Load() == long })
	settle := func(what string) {
		t.Helper()
		testenv.Eventually(t, what, func() bool { return e.stored() == long })
		if n := calls.Load() - long; n != 1 {
			t.Fatalf("%d calls after %s, want 1", n, what)
		}
	}

	id := e.publish("n", "")
	settle("a new job")
	e.wantCount(1, "effects that recorded their job's ID", `SELECT count(*) FROM effect WHERE note = message_id::text`)
	e.publish("n", "", replayed(id, 1))
	settle("its duplicate")
	pauseAfterCheck.Store(true)
	e.publish("n", "")
	settle("a job that was paused after its check")
	e.publish("n", "")
	settle("a job that arrived during the pause")
}
