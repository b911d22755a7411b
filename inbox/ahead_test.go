package inbox_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

const aheadBacklog, aheadHalf = 120, 60

// answerBacklog runs a backlog one job at a time, with a handler that answers in its transaction. After half of the jobs, the handler
// calls interrupt.
func (e *env) answerBacklog(interrupt func(context.Context) error) (calls *atomic.Int32) {
	e.exec(`INSERT INTO jetbox.relay_stream (name, takes, queue) VALUES ($1, '', true)`, e.stream)
	ids := query[[]uuid.UUID](e, `SELECT array_agg(jetbox.enqueue($1, '{}')) FROM generate_series(1, $2::int)`, e.subject("pay"), aheadBacklog)
	for _, id := range ids {
		e.publish("pay", `{}`, withID(id))
	}
	cfg := e.config()
	cfg.Calls, calls = 1, new(atomic.Int32)
	e.start(cfg, inbox.Handle(e.subject("pay"), func(ctx context.Context, m inbox.Message[[]byte]) (none, error) {
		_, err := e.db.Exec(ctx, `INSERT INTO effect (message_id) SELECT $1 FROM jetbox.answer_job($1, $2, 'null')`, m.ID, m.Subject)
		if calls.Add(1) == aheadHalf {
			if err := interrupt(ctx); err != nil {
				e.t.Error(err)
			}
		}
		return none{}, err
	}).AnswersInTransaction())
	e.eventuallySettled()
	return calls
}

func TestAnswersInTransaction_CommitsNothingForJobsThatAreCancelledAfterTheirCheck(t *testing.T) {
	t.Parallel()
	e := newEnv(t)
	const cancelled = 3 // small enough that the jobs are cancelled before their lookahead check expires
	e.answerBacklog(func(ctx context.Context) error {
		return pgx.BeginFunc(ctx, e.db, func(tx pgx.Tx) error {
			var next []uuid.UUID
			err := tx.QueryRow(ctx, `SELECT ARRAY (
				SELECT message_id FROM jetbox.outbox WHERE message_id NOT IN (SELECT message_id FROM effect) ORDER BY id LIMIT $1)`, cancelled).Scan(&next)
			for _, id := range next {
				err = errors.Join(err, inbox.Cancel(ctx, tx, id, e.subject("pay"), "w"))
			}
			return err
		})
	})
	e.wantCount(aheadBacklog-cancelled, "effects", `SELECT count(*) FROM effect`)
	e.wantCount(aheadBacklog, "ended jobs", `SELECT count(DISTINCT message_id) FROM jetbox.inbox`)
	e.wantCount(0, "leftover answers", `SELECT count(*) FROM jetbox.awaited`)
	e.wantNoTrace()
}

func TestAnswersInTransaction_StartsNoJobLaterThan100msAfterAPause(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	e := newEnv(t)
	calls := e.answerBacklog(func(ctx context.Context) error {
		_, err := e.db.Exec(ctx, `SELECT jetbox.set_subject_pause('>', '', '', '.', '1 hour', 'test')`)
		time.Sleep(100 * time.Millisecond)
		return err
	})
	if n := calls.Load(); n != aheadHalf {
		t.Errorf("%d jobs have started, want %d", n, aheadHalf)
	}
}
