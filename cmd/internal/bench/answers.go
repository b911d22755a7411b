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
		if err := commitOnce(req, db); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}
	}))
	defer endpoint.Close()
	handler, err := l.HTTPHandler(subject(l.jobs, "call.*"), endpoint.URL)
	if err != nil {
		return err
	}
	kinds := []*WorkerResult{
		{Kind: "own_table", name: "http with its own table of IDs", Messages: l.Messages / 5},
		{Kind: "answer", name: "http with jetbox.answer", Messages: l.Messages / 5},
	}
	cpu := map[*WorkerResult][]float64{}
	measure := func(ctx context.Context, r *WorkerResult) error {
		ms, err := l.answer(ctx, r)
		cpu[r] = append(cpu[r], ms)
		return err
	}
	if err := l.atWork(ctx, func(ctx context.Context) error { return l.compare(ctx, kinds, measure) }, handler); err != nil {
		return err
	}
	for _, k := range kinds {
		k.TableRate = kinds[0].Rate
		if slices.Min(cpu[kinds[0]]) > 0 {
			k.PostgresCPU, k.PostgresCPURatio = median(cpu[k]), median(ratios(cpu[k], cpu[kinds[0]]))
		}
		r.Results = append(r.Results, k)
	}
	return nil
}

// answer runs one round of r, and returns the milliseconds of CPU time that Postgres has used per job.
func (l *lab) answer(ctx context.Context, r *WorkerResult) (float64, error) {
	done, countErr := l.number(ctx, `SELECT count(*) FROM jetbox.inbox`)
	before, err := usage.PostgresCPU(ctx, l.db)
	if err := errors.Join(countErr, err); err != nil {
		return 0, err
	}
	r.came, err = l.atOnce(ctx, r.Messages, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, enqueueSQL, subject(l.jobs, "call."+r.Kind), l.payload(), r.Messages)
		return err
	}, effectsSQL, r.Messages)
	if err == nil { // the worker records a job after its effect
		_, err = l.until(ctx, done+r.Messages, `SELECT count(*) FROM jetbox.inbox`)
	}
	if err != nil {
		return 0, err
	}
	after, err := usage.PostgresCPU(ctx, l.db)
	return 1000 * (after - before).Seconds() / float64(r.Messages), err
}

// commitOnce handles a request in one transaction.
func commitOnce(req *http.Request, db *pgxpool.Pool) error {
	body, err := io.ReadAll(req.Body)
	if err != nil {
		return err
	}
	ctx, id := req.Context(), req.Header.Get("Jetbox-Message-Id")
	guard := guards[path.Ext(req.Header.Get("Jetbox-Subject"))[1:]]
	return pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
		first, err := tx.Exec(ctx, guard, id)
		if err != nil || first.RowsAffected() == 0 {
			return err
		}
		_, err = tx.Exec(ctx, insertSQL, id, string(body))
		return err
	})
}
