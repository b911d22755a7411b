package running

import (
	"context"
	"log/slog"
	"time"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
	"github.com/jetboxhq/jetbox/internal/wait"
)

const (
	countEvery = time.Second
	countedFor = 3 * time.Second // how long a count stays valid
)

// countSQL also deletes the counts of workers that have stopped or are idle.
const countSQL = `
WITH expired AS (
	DELETE FROM jetbox.running_count WHERE worker IN (
		SELECT worker FROM jetbox.running_count WHERE expires_at < now() AND worker <> $1 FOR UPDATE SKIP LOCKED))
INSERT INTO jetbox.running_count (worker, by_subject, expires_at) VALUES ($1, $2, clock_timestamp() + $3::interval)
ON CONFLICT (worker) DO UPDATE SET by_subject = excluded.by_subject, expires_at = excluded.expires_at`

// Count records how many messages of each subject are running, until ctx is done. A row for each short call would cost too
// much. It writes nothing while all calls are long enough to be listed, so an idle worker causes no writes.
func (l *List) Count(ctx context.Context) {
	worker := uuid.New()
	for wait.Sleep(ctx, countEvery) {
		bySubject, unlisted := map[string]int{}, false
		for _, c := range l.Calls.Longer(0) {
			unlisted = unlisted || time.Since(c.Began) < longCall
			for _, d := range c.Messages {
				bySubject[deadletter.Text(d.Subject())]++
			}
		}
		if !unlisted {
			continue
		}
		limited, cancel := context.WithTimeout(ctx, countedFor)
		err := database.ExecTx(limited, l.Pool, "record the number of running jobs", countSQL, worker, bySubject, countedFor)
		cancel()
		if err != nil && ctx.Err() == nil {
			l.Log.LogAttrs(ctx, slog.LevelDebug, "could not count the running jobs, will retry", slog.Any("error", err))
		}
	}
}
