package processor

import (
	"context"
	"errors"
	"time"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/transact"
)

// isLoneJob reports whether ds is a single job whose handler does not take batches. This file runs such jobs, and batch.go runs all others.
func isLoneJob(ds []*delivery.Delivery) bool { return len(ds) == 1 && !ds[0].TakesBatches() }

// errUnprepared means that a job was left unstarted, because it is an external call, or needs preparation by runAlone, such as
// loading a large payload.
var errUnprepared = errors.New("the job has not been prepared")

// transactJob runs d in a transaction of its own, and settles it if that commits. If the handler fails, the transaction is rolled back,
// and transactJob returns errUnrecorded.
//
// This is the path of almost every job. If the job has been checked ahead, its first round trip is the handler's first statement, which
// usually includes the BEGIN. The last round trip records the job, commits, and resets the session.
func (p *Processor) transactJob(ctx context.Context, mode transact.Mode, d *delivery.Delivery) error {
	ds := []*delivery.Delivery{d}
	t, release, err := p.begin(ctx, mode, ds)
	if err != nil {
		return err
	}
	defer release()
	start := time.Now()

	switch way := d.Screen(); {
	case !way.CallsHandler(): // only the outcome is left to record
	case way == delivery.OwnTransaction, mode == transact.Alone && d.IsPrepared():
		if err = p.excludeOtherAnswers(ctx, t.Tx, ds); err == nil {
			err = t.Call(ctx, d)
		}
	default:
		ds = nil // the transaction commits only the check, which may have taken the job's turn
	}

	var s *settlement
	if err == nil {
		s, err = p.commit(ctx, t, ds)
	}
	if err != nil {
		return p.undo(ctx, t, ds, err, func() {})
	}
	t.Release()
	if p.settle(ctx, s, time.Since(start)); ds == nil {
		return errUnprepared
	}
	return nil
}

// processJob is the part of process for a lone job. It also runs the successors to which the job passes its turn.
func (p *Processor) processJob(ctx context.Context, d *delivery.Delivery) error {
	switch done, err := p.tryJob(ctx, d); {
	case !done:
		return p.runOwn(ctx, d)
	case err != nil, d.Next == nil:
		return err
	}
	return p.followChain(ctx, d)
}

// tryJob runs d without any preparation, which almost no job needs. It returns false if the caller has to pass d to runAlone, because d
// needs preparation after all, or because its transaction has broken.
func (p *Processor) tryJob(ctx context.Context, d *delivery.Delivery) (done bool, err error) {
	switch err := p.transactJob(ctx, transact.Queued, d); {
	case err == nil, errors.Is(err, transact.ErrHalt), errors.Is(err, errUnrecorded):
		return true, err
	case errors.Is(err, errUnprepared):
		d.Isolate()
	default:
		p.Metrics.Rollbacks.Inc()
		transact.RetryAlone([]*delivery.Delivery{d}, err)
	}
	return false, nil
}
