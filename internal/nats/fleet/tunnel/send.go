package tunnel

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// maxUsage is the fraction of the notification queue at which an endpoint stops sending. Postgres keeps all notifications on disk
// while any listener stays in a transaction. Once the queue is full, at 8 GB by default, the application's commits can fail.
const maxUsage = 0.05

const sendSQL = `
SELECT usage, (SELECT count(pg_notify(channel, payload)) FROM unnest($1::text[], $2::text[]) AS frame (channel, payload) WHERE usage < $3)
FROM pg_notification_queue_usage() AS usage`

// send sends the frames of all links in one statement. If the notification queue is too full, it closes the links instead.
func (e *Endpoint) send(ctx context.Context, conn *pgx.Conn) error {
	var channels, payloads []string
	e.mu.Lock()
	for _, l := range e.links {
		for _, f := range l.takeFrames() {
			channels, payloads = append(channels, l.peer), append(payloads, f.String())
		}
	}
	e.mu.Unlock()
	if len(channels) == 0 && e.Trouble() == nil {
		return nil
	}
	ctx, stop := wait.Drain(ctx, time.Second) // interrupting the statement would close conn, which Close still needs
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, wait.MaxSilence)
	defer cancel()
	e.sentAt = time.Now()
	var usage float64
	if err := conn.QueryRow(ctx, sendSQL, channels, payloads, e.maxUsage).Scan(&usage, nil); err != nil {
		return fmt.Errorf("send notifications: %w", err)
	}
	var blocked error
	if usage >= e.maxUsage {
		blocked = explainUsage(ctx, conn, usage)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.blocked = blocked; blocked != nil {
		for _, l := range e.links {
			l.end(blocked)
		}
		clear(e.links)
	}
	return nil
}

// suspectsSQL lists the oldest transactions of the server, because Postgres does not reveal which sessions are listening. Without
// pg_read_all_stats, the state and age of another role's transaction are hidden, but its lock is not. A visible session without
// an age has only just begun or ended its transaction, so it comes last.
const suspectsSQL = `
SELECT coalesce(string_agg(format('pid %s (user %s, application %L)', pid, usename, application_name), ', '), 'none') FROM (
	SELECT pid, usename, application_name FROM pg_stat_activity
	WHERE pid IN (SELECT pid FROM pg_locks WHERE locktype = 'virtualxid') AND pid <> pg_backend_pid() AND usename IS NOT NULL
	ORDER BY CASE WHEN state IS NULL THEN now() - interval '1 minute' ELSE xact_start END LIMIT 3) oldest`

func explainUsage(ctx context.Context, conn *pgx.Conn, usage float64) error {
	suspects, err := database.Value[string](ctx, conn, "unknown", suspectsSQL)
	if err != nil {
		suspects = err.Error()
	}
	return fmt.Errorf("the notification queue of Postgres is %.0f%% full, so jetbox has stopped sending jobs through it: end the session that "+
		"has run LISTEN and is staying in a transaction, with pg_terminate_backend; the oldest transactions are: %s", 100*usage, suspects)
}

// Trouble returns an error while the notification queue is too full to send anything. It does no I/O.
func (e *Endpoint) Trouble() error {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.blocked
}
