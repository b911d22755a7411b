package main

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/wait"
)

// ranWhilePaused is the name under which violations of a pause are reported.
const ranWhilePaused = "messages that ran during a pause"

// pauses is the state of the faults that pause the consumer.
type pauses struct {
	sync.Mutex              // held from pause to resume, because a slow fault can overlap with the next one
	ran        atomic.Int64 // messages that ran during a pause
}

// pauseConsumer pauses the consumer for the duration of the fault, while other faults may replace the leader.
func pauseConsumer(ctx context.Context, l *lab, f fault) error {
	return l.whilePaused(ctx, func() error {
		wait.Sleep(ctx, f.For)
		return nil
	})
}

// whilePaused pauses the consumer, calls do, counts the messages that ran in the meantime, and resumes the consumer.
func (l *lab) whilePaused(ctx context.Context, do func() error) (err error) {
	l.pauses.Lock()
	defer l.pauses.Unlock()
	// A pause command that failed may still have taken effect, so the consumer is always resumed.
	defer func() { err = errors.Join(err, l.operate(ctx, "resume", "consumer")) }()
	if err := l.operate(ctx, "pause", "consumer"); err != nil {
		return err
	}
	pause := uuid.New()
	err = insist(ctx, func(ctx context.Context) error {
		_, err := l.db.Exec(ctx, markPauseSQL, pause)
		return err
	})
	if err != nil {
		return err
	}
	return errors.Join(do(), insist(ctx, func(ctx context.Context) error {
		n, err := l.count(ctx, ranWhilePausedSQL, pause)
		l.pauses.ran.Add(n)
		return err
	}))
}

// markPauseSQL records each key's newest message number at the start of a pause. Messages up to that number may already
// be in flight, but later messages must not run. Numbers are used instead of times because other faults shift the
// clock.
//
// A failover or a restore that undoes the pause also removes the rows that this statement has inserted, so no violation
// is counted. If the pause was undone before this statement runs, the statement inserts nothing, because it checks the
// audit log for the pause.
const markPauseSQL = `
INSERT INTO nemesis.pause SELECT $1, key, n FROM nemesis.counter
WHERE (SELECT action FROM jetbox.operator_action WHERE action IN ('pause', 'resume') AND consumer IS NOT NULL ORDER BY id DESC LIMIT 1) = 'pause'
ON CONFLICT DO NOTHING`

// ranWhilePausedSQL counts the messages that ran during a pause. It ignores messages whose INSERT was undone by a restore. The
// restore also resets their key's counter, so they would appear to be newer than the pause.
const ranWhilePausedSQL = `
SELECT count(*) FROM nemesis.pause p JOIN nemesis.effect e ON e.key = p.key AND e.n > p.n JOIN nemesis.truth t ON t.id = e.id WHERE p.id = $1`

// operate runs an operator's command, and retries it while other faults make it fail.
func (l *lab) operate(ctx context.Context, args ...string) error {
	return until(ctx, time.Minute, func(ctx context.Context) (bool, error) {
		cmd := exec.CommandContext(ctx, l.bin.jetbox, args...)
		cmd.Env = []string{
			"DATABASE_URL=" + l.postgres.through(l.links[direct]),
			"JETBOX_CONFIG=" + l.path("jetbox.yaml"), "JETBOX_DATA_DIR=" + l.path("operator"),
		}
		if out, err := cmd.CombinedOutput(); err != nil {
			return false, fmt.Errorf("jetbox %v: %w: %s", args, err, out)
		}
		return true, nil
	})
}
