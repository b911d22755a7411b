// Package turns parks messages that must wait for their turn, and releases them when their turn comes. The SQL function
// jetbox.give_turns decides which messages are next (migrations/functions/turns.sql).
package turns

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/wait"
	"github.com/jetboxhq/jetbox/outbox/internal/declared"
	"github.com/jetboxhq/jetbox/outbox/internal/postgres"
	"github.com/jetboxhq/jetbox/outbox/internal/read"
)

const (
	// giveTurnsSQL also returns the rules if they have changed, and how long waiting messages still have to wait if none is running.
	giveTurnsSQL = `SELECT more, at_work, waiting, CASE WHEN EXISTS (SELECT FROM jetbox.rule_change) THEN jetbox.subject_rules() END,
			CASE WHEN waiting AND NOT at_work THEN greatest('0', least(jetbox.next_look() - clock_timestamp(), '1 hour')) ELSE '0' END
		FROM jetbox.give_turns(CASE $1::bigint WHEN 0 THEN 'infinity' ELSE 'epoch'::timestamptz + $1 * interval '1 microsecond' END)`
	// endKnownSQL releases the turns of messages that have already ended.
	endKnownSQL = `SELECT jetbox.end_known_turns()`
	// lookAgainSQL rechecks keys whose next turn may have been missed. It checks a limited number of keys, and returns a
	// cursor from which the next check continues.
	lookAgainSQL = `SELECT after_pattern, after_line FROM jetbox.look_again(1000, $1, $2)`
	renewSQL     = `SELECT jetbox.renew_waiting()`
)

// Giver gives messages their turn.
type Giver struct {
	Conns   postgres.Borrower // the Giver has a dedicated connection while messages hold turns
	JS      jetstream.JetStream
	Streams []*declared.Stream
	Standby string          // the standby that must have flushed a row before it is published; empty means none
	Waiting <-chan struct{} // signaled when new messages are waiting for their turn
	Log     *slog.Logger
	// Rules is the publishers' copy of the rules. The Giver updates it after a change, so that each turn is published under the
	// rule that it was given under.
	Rules *atomic.Pointer[[]string]

	conn       *pgx.Conn       // set by Run for each pass
	untilDue   time.Duration   // set by give: the time until the next due time or token, or 0
	subscribed map[string]bool // the subject patterns of the streams that have subscribers; see findSubscribed
}

// Run releases the messages whose turn has come, until ctx is done. It polls frequently while messages are running,
// because their successors may be waiting for them. It sleeps while no message is waiting.
func (g *Giver) Run(ctx context.Context) error {
	const soon, often, seldom, mendEvery = 2 * time.Millisecond, 50 * time.Millisecond, time.Second, 5 * time.Second
	// atRest is the polling interval while all messages are waiting for a due time. It can be long, because the leader
	// signals when a message becomes due.
	const atRest = 10 * time.Second
	pause := soon
	g.subscribed = map[string]bool{}
	var mended time.Time
	var position repairPosition
	defer g.Conns.Close(ctx)
	for busy := false; ; {
		conn, release, err := g.Conns.Acquire(ctx, busy)
		if err != nil {
			return wait.UnlessDone(ctx, err)
		}
		g.conn = conn
		more, atWork, waiting, err := g.give(ctx)
		if err == nil && atWork {
			err = g.pass(ctx)
		}
		if err == nil && waiting && time.Since(mended) > mendEvery {
			mended = time.Now()
			var released bool
			released, err = g.repair(ctx, &position, atWork)
			more = more || released
		}
		if err == nil && atWork {
			var ended bool
			ended, err = g.endSubscribed(ctx)
			more = more || ended
		}
		busy = atWork
		closed := g.conn.IsClosed()
		release()
		switch {
		case closed:
			return wait.UnlessDone(ctx, fmt.Errorf("release waiting jobs: %w", err))
		case err != nil:
			text := "could not release the jobs that are waiting for their turn, will retry"
			if database.IsLockTimeout(err) {
				text += ": an open transaction holds a lock on one of jetbox's tables"
			}
			g.Log.LogAttrs(ctx, slog.LevelError, text, slog.Any("error", err))
			pause = seldom
		case more:
			pause = soon
		case !waiting && g.Conns.IsOpen():
			pause = atRest // to close the connection in time
		case !waiting:
			pause = time.Hour
		case atWork:
			pause = min(2*pause, often)
		default: // messages are waiting only for their due time
			pause = min(2*pause, atRest)
		}
		sleep := pause
		if g.untilDue > 0 { // the leader's signal can be a second late, and a full token bucket gains no tokens meanwhile
			sleep = min(pause, g.untilDue+time.Millisecond)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-g.Waiting:
			pause = soon
		case <-time.After(sleep):
		}
	}
}

// repairPosition identifies the line of waiting jobs at which the next call to repair resumes.
type repairPosition struct{ pattern, line *string }

// repair runs the checks that are too expensive to run on every pass. It reports whether it has released a message.
func (g *Giver) repair(ctx context.Context, at *repairPosition, atWork bool) (released bool, err error) {
	err = g.conn.QueryRow(ctx, lookAgainSQL, at.pattern, at.line).Scan(&at.pattern, &at.line)
	if err == nil && atWork {
		_, err = g.conn.Exec(ctx, endKnownSQL)
	}
	if err == nil {
		_, err = g.conn.Exec(ctx, renewSQL)
	}
	if err == nil && atWork {
		err = g.findSubscribed(ctx)
	}
	if err == nil && !atWork {
		// look_again has marked lines of waiting jobs for a recheck. Check them now, because otherwise the next pass would
		// mistake them for new work and reset the polling interval.
		_, released, _, err = g.give(ctx)
	}
	return released, err
}

// give calls jetbox.give_turns, and returns its results.
func (g *Giver) give(ctx context.Context) (more, atWork, waiting bool, err error) {
	var rules []string
	err = g.conn.QueryRow(ctx, giveTurnsSQL, declared.ReadUntil(g.Streams)).Scan(&more, &atWork, &waiting, &rules, &g.untilDue)
	if rules != nil {
		g.Rules.Store(&rules)
	}
	return more, atWork, waiting, err
}

// pass finds the messages that have just been given their turn. If their stream's pipeline is working through a
// backlog, pass hands them to that pipeline, so that they can skip ahead.
func (g *Giver) pass(ctx context.Context) error {
	for _, s := range g.Streams {
		since := s.Backlog.Load()
		if since == nil || len(s.Turned) > 0 {
			continue
		}
		from := read.Table{Conn: g.conn, Takes: s.Takes, Standby: g.Standby}
		given, err := from.Turns(ctx, *since)
		if err != nil {
			return fmt.Errorf("read the released jobs: %w", err)
		}
		if s.Backlog.CompareAndSwap(since, &given.Snap) && len(given.Rows) > 0 { // the swap fails if the backlog has just ended
			s.Turned <- given.Rows
		}
	}
	return nil
}
