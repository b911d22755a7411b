package differential

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// maxCancelled limits how many jobs one transaction of the application cancels.
const maxCancelled = 8

// transaction is a transaction in which the application cancels jobs. It stays open while the script continues.
type transaction struct {
	jobs    []*job
	ended   chan struct{}
	events  []event
	aborted error // the error with which Postgres or jetbox refused one of its statements
}

// cancelInTransaction starts a transaction that cancels the selected jobs and updates their rows in app.sent, which SQL handlers lock too.
func (p *performance) cancelInTransaction(ctx context.Context, i instruction, f filter) error {
	if err := p.awaitTransaction(ctx); err != nil { // two of them could deadlock with each other
		return err
	}
	jobs := where(p.jobs, func(j *job) bool { return f.selects(j) && !final(j.ending()) })
	tx := &transaction{jobs: jobs[:min(len(jobs), maxCancelled)], ended: make(chan struct{})}
	p.open = tx
	go func() { // awaitTransaction waits for it
		defer close(tx.ended)
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), *stepLimit)
		defer cancel()
		err := tx.run(ctx, p, i)
		if e, ok := errors.AsType[*pgconn.PgError](err); ok && !slices.Contains([]string{"57P01", "57P03"}, e.Code) { // Postgres is restarting
			tx.aborted = err
		}
	}()
	return nil
}

func (t *transaction) run(ctx context.Context, p *performance, i instruction) error {
	tx, err := p.db.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.ReadCommitted})
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback(ctx) }() // fails if the transaction has ended
	var ids []string
	for _, j := range t.jobs {
		ids = append(ids, j.id)
	}
	lockRows := func(when string) error {
		if i.text("locks") != when {
			return nil
		}
		_, err := tx.Exec(ctx, `UPDATE app.sent SET want = want WHERE id = ANY ($1::uuid[])`, ids)
		return err
	}
	began := p.clock.now()
	err = lockRows("before")
	cancelled := make([]bool, len(ids))
	for n := 0; n < len(ids) && err == nil; n++ {
		err = tx.QueryRow(ctx, `SELECT jetbox.cancel($1)`, ids[n]).Scan(&cancelled[n])
	}
	open := span{from: p.clock.now() + tickInterval}
	if err == nil {
		err = cmp.Or(lockRows("after"), p.clock.sleep(ctx, time.Duration(i.number("seconds"))*time.Second))
	}
	open.to = p.clock.now()
	commits := err == nil && !i.has("rollback")
	if commits {
		err = tx.Commit(ctx)
	} else if err == nil {
		err = tx.Rollback(ctx)
	}
	for n, j := range t.jobs {
		e := event{verb: cancelInTransaction, span: span{began, p.clock.now() + tickInterval}, open: open, filter: filter{job: j.name}, failed: !cancelled[n] || err != nil}
		if t.events = append(t.events, e); commits && cancelled[n] {
			e.verb = cancel
			t.events = append(t.events, e)
		}
	}
	return err
}

// awaitTransaction waits for the application's transaction, if one is open, and adds it to the history.
func (p *performance) awaitTransaction(ctx context.Context) error {
	if p.open == nil {
		return nil
	}
	select {
	case <-p.open.ended:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if p.events = append(p.events, p.open.events...); p.open.aborted != nil {
		p.aborts = append(p.aborts, p.open.aborted.Error())
	}
	p.open = nil
	return nil
}
