package transact

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/cenkalti/backoff/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// Postgres is the worker's database. It tells an outage of Postgres from the failures of messages, and logs it once.
type Postgres struct {
	Pool     *pgxpool.Pool
	Patience time.Duration // how long Insist goes on
	Log      *slog.Logger

	outage  atomic.Pointer[outage] // as last logged; nil is none
	renewed atomic.Int64           // when Renew last dropped the pool's connections, in Unix nanoseconds
}

// outage is what keeps messages waiting, and when it was last met.
type outage struct {
	err error
	at  time.Time
}

// ErrHalt is why nothing can go on now.
var ErrHalt = errors.New("the worker stops, or Postgres is away")

// Insist repeats try while Postgres itself fails, for Patience at most, unless open is done. Then it returns ErrHalt.
func (p *Postgres) Insist(open context.Context, try func() error) error {
	delays := backoff.NewExponentialBackOff()
	delays.InitialInterval, delays.MaxInterval = 50*time.Millisecond, 5*time.Second
	for until := time.Now().Add(p.Patience); ; {
		err := try()
		if !verdict.Is[*verdict.Outage](err) || errors.Is(err, ErrHalt) {
			return err
		}
		p.Renew(err)
		p.NoteOutage(err)
		if time.Now().After(until) || !wait.Sleep(open, delays.NextBackOff()) {
			return fmt.Errorf("%w: %w", ErrHalt, err)
		}
	}
}

// Renew has the pool connect anew when only that helps against err.
func (p *Postgres) Renew(err error) {
	if !verdict.NeedsNewConnections(err) {
		return
	}
	now, last := time.Now().UnixNano(), p.renewed.Load()
	if now-last > int64(time.Second) && p.renewed.CompareAndSwap(last, now) { // each batch meets a standby, until there is a primary
		p.Pool.Reset()
	}
}

// NoteOutage logs the beginning and the end of an outage, not each message it holds up. Nil means that Postgres works.
func (p *Postgres) NoteOutage(err error) {
	if err == nil {
		if p.outage.Swap(nil) != nil {
			p.Log.Info("postgres works again")
		}
		return
	}
	err = database.Explain(err)
	if p.outage.Swap(&outage{err, time.Now()}) == nil {
		p.Log.Warn("postgres error, messages wait", slog.Any("error", err))
	}
}

// Outage returns an error while an outage keeps messages waiting.
func (p *Postgres) Outage() error {
	if o := p.outage.Load(); o != nil && time.Since(o.at) < 15*time.Second { // while it lasts, a message meets it every few seconds
		return fmt.Errorf("messages wait: %w", o.err)
	}
	return nil
}
