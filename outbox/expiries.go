package outbox

import (
	"context"
	"strconv"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/jetboxhq/jetbox/internal/wait"
)

// expiredCode is the SQLSTATE of the notices from jetbox.count_expired.
const expiredCode = "JB020"

// noticeExpiry returns a notice handler that counts expired jobs, and passes all other notices to next, which may be nil.
func (l *leader) noticeExpiry(next pgconn.NoticeHandler) pgconn.NoticeHandler {
	return func(conn *pgconn.PgConn, n *pgconn.Notice) {
		if jobs, err := strconv.Atoi(n.Detail); err == nil && n.Code == expiredCode {
			l.expiries.Add(n.Message, jobs)
		} else if next != nil {
			next(conn, n)
		}
	}
}

// logExpiries logs a summary of the expired jobs at intervals, and once more when ctx is done.
func (l *leader) logExpiries(ctx context.Context) error {
	for running := true; running; {
		running = wait.Sleep(ctx, lookEvery)
		l.expiries.Log(ctx, l.cfg.Logger)
	}
	return nil
}
