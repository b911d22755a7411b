package isolation

import (
	"context"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
)

// A pooler keeps its Postgres sessions when the worker reconnects, so the worker has to check the age of each session that it is given.

// renewal records that all sessions that began before a certain time are outdated.
type renewal struct {
	at    time.Time
	newer sync.Map // the process IDs of the sessions that are known to have begun later
}

func (d *Detector) outdateSessions() { d.renewal.Store(&renewal{at: time.Now()}) }

// renewSessions ensures that all subsequent handler calls run in new sessions.
func (d *Detector) renewSessions() {
	d.outdateSessions()
	d.DB.Reset()
}

const isOlderSQL = `SELECT EXISTS (SELECT FROM pg_catalog.pg_stat_get_activity(pg_catalog.pg_backend_pid()) WHERE backend_start < pg_catalog.clock_timestamp() - $1::interval)`

// IsOutdated reports whether a pooler has assigned an outdated session to tx. backend is the process ID of that session.
func (w *Watcher) IsOutdated(ctx context.Context, tx pgx.Tx, backend uint32) (outdated bool, err error) {
	if w == nil || backend == tx.Conn().PgConn().PID() {
		return false, nil
	}
	r := w.Detector.renewal.Load()
	if r == nil {
		return false, nil
	}
	if _, known := r.newer.Load(backend); known {
		return false, nil
	}
	if err = tx.QueryRow(ctx, isOlderSQL, time.Since(r.at)).Scan(&outdated); err == nil && !outdated {
		r.newer.Store(backend, nil)
	}
	return outdated, err
}
