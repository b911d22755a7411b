package bench

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/lab/usage"
)

// guards maps each kind of endpoint to the statement that protects it against duplicate requests.
var guards = map[string]string{"own_table": claimSQL, "answer": `SELECT jetbox.answer($1, '{}')`}

// answers compares an HTTP endpoint that calls jetbox.answer with one that keeps a table of the IDs that it has handled.
func (l *lab) answers(ctx context.Context, r *Report) error {
	db, err := l.pool(ctx, 8)
	if err != nil {
		return err
	}
	defer db.Close()
	endpoint := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		body, err := io.ReadAll(req.Body)
		if err == nil {
			guard := guards[path.Ext(req.Header.Get("Jetbox-Subject"))[1:]]
			err = commitOnce(req.Context(), db, guard, req.Header.Get("Jetbox-Message-Id"), string(body))
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}
	}))
	defer endpoint.Close()
	handler, err := httpHandler(subject(l.jobs, "call.*"), endpoint.URL)
	if err != nil {
		return err
	}
	kinds := []*WorkerResult{
		{Kind: "own_table", name: "http with its own table of IDs", Messages: l.Messages / 5},
		{Kind: "answer", name: "http with jetbox.answer", Messages: l.Messages / 5},
	}
	backlog, steady := map[*WorkerResult][]float64{}, map[*WorkerResult][]float64{}
	measure := func(ctx context.Context, r *WorkerResult) error {
		// Workers do extra work once jetbox.answer has been used. An application with its own table does not have that cost.
		if err := l.exec(ctx, "forget earlier answers", `SELECT setval('jetbox.answer_hint', 0, false)`); err != nil {
			return err
		}
		inSteady, err := l.answerSteadily(ctx, r)
		if err != nil {
			return err
		}
		inBacklog, err := l.cpuPerJob(ctx, r.Messages, func() error {
			return l.runBacklog(ctx, r, enqueueSQL, subject(l.jobs, "call."+r.Kind), l.payload(), r.Messages)
		})
		steady[r], backlog[r] = append(steady[r], inSteady), append(backlog[r], inBacklog)
		return err
	}
	if err := l.atWork(ctx, func(ctx context.Context) error { return l.compare(ctx, r, kinds, measure) }, handler); err != nil {
		return err
	}
	table := kinds[0]
	for _, k := range kinds {
		k.TableRate = table.Rate
		if min(slices.Min(backlog[table]), slices.Min(steady[table])) > 0 {
			k.PostgresCPU, k.PostgresCPURatio = median(backlog[k]), median(ratios(backlog[k], backlog[table]))
			k.SteadyCPU, k.SteadyCPURatio = median(steady[k]), median(ratios(steady[k], steady[table]))
		}
	}
	return nil
}

// steadyRate is the number of jobs per second that answerSteadily inserts.
const steadyRate = 500

// answerSteadily inserts one job per transaction, and returns the CPU time per job.
func (l *lab) answerSteadily(ctx context.Context, r *WorkerResult) (float64, error) {
	n := max(r.Messages/8, 1)
	ms, err := l.cpuPerJob(ctx, n, func() error { return l.insertSteadily(ctx, "call."+r.Kind, steadyRate, n) })
	if err != nil {
		return 0, err
	}
	var effects tally
	err = effects.add(ctx, l, n)
	r.Doubled += effects.Doubled
	return ms, err
}

// cpuPerJob calls enqueue, which inserts n jobs. It returns the milliseconds of CPU time per job that Postgres uses until they are all
// in the inbox.
func (l *lab) cpuPerJob(ctx context.Context, n int, enqueue func() error) (float64, error) {
	done, countErr := l.number(ctx, `SELECT count(*) FROM jetbox.inbox`)
	before, err := usage.PostgresCPU(ctx, l.db)
	if err := errors.Join(countErr, err); err != nil {
		return 0, err
	}
	if err := enqueue(); err != nil {
		return 0, err
	}
	if _, err := l.until(ctx, n, effectsSQL, n); err != nil {
		return 0, err
	}
	if _, err := l.until(ctx, done+n, `SELECT count(*) FROM jetbox.inbox`); err != nil { // the worker records a job after its effect
		return 0, err
	}
	after, err := usage.PostgresCPU(ctx, l.db)
	return 1000 * (after - before).Seconds() / float64(n), err
}

// commitOnce runs the guard statement and, unless it finds a duplicate, writes the message's effect in the same transaction.
func commitOnce(ctx context.Context, db *pgxpool.Pool, guard, id, text string) error {
	return pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
		first, err := tx.Exec(ctx, guard, id)
		if err != nil || first.RowsAffected() == 0 {
			return err
		}
		_, err = tx.Exec(ctx, insertSQL, id, text)
		return err
	})
}
