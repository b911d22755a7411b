package operator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"golang.org/x/sync/errgroup"

	"github.com/jetboxhq/jetbox/internal/admin/audit"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/job/wildcard"
	"github.com/jetboxhq/jetbox/internal/tables/jobfilter"
	"github.com/jetboxhq/jetbox/internal/wait"
	"github.com/jetboxhq/jetbox/internal/words"
)

// ErrNotPaused reports an attempt to resume a subject for which there is no pause with the same pattern and key.
var ErrNotPaused = errors.New("no pause has exactly this pattern and key")

// ErrStillPaused reports that a cancellation could not end its pause, so the subject may stay paused until the pause expires.
var ErrStillPaused = errors.New("the subject may stay paused")

// PauseSubject pauses the subjects that match pattern for the duration d, or resumes them if d is zero. If key is not empty, only
// the messages with that key are affected. Handlers that have already started are not interrupted.
func PauseSubject(ctx context.Context, db database.DB, actor, pattern, key string, d time.Duration) error {
	if pattern == "" {
		return fmt.Errorf("%w: the subject is missing; use > to pause all subjects", jobfilter.ErrInvalid)
	}
	if err := (jobfilter.Filter{Subject: pattern, Key: key}).Validate(); err != nil {
		return err
	}
	entry := audit.Entry{Actor: actor, Action: pauseAction(d), Details: audit.Details(map[string]any{"what": "subject", "subject": pattern, "key": key})}
	return audit.Do(ctx, db, entry, func(tx pgx.Tx) error {
		existed, err := subjectPause{actor: actor, pattern: pattern, key: key}.set(ctx, tx, d)
		if err == nil && d == 0 && !existed {
			return endCancelPauses(ctx, tx, actor, pattern, key)
		}
		return err
	})
}

// holdersSQL lists the holders of the pauses for a pattern and key. It also reports whether each pause was renewed so recently that its
// cancellation is probably still running.
const holdersSQL = `
SELECT holder, until - clock_timestamp() BETWEEN $3::interval * 0.7 AND $3 AS running FROM jetbox.subject_pause WHERE pattern = $1 AND key = $2`

// endCancelPauses ends the pauses that killed cancellations have left behind. It returns ErrNotPaused if there are none.
func endCancelPauses(ctx context.Context, tx pgx.Tx, actor, pattern, key string) error {
	type pause struct {
		Holder  string
		Running bool
	}
	pauses, err := database.Collect[pause](ctx, tx, "read the paused subjects", holdersSQL, pattern, key, cancelPause)
	if err == nil && len(pauses) == 0 {
		return ErrNotPaused
	}
	if slices.ContainsFunc(pauses, func(p pause) bool { return p.Running }) {
		return fmt.Errorf("%w, except for the pause of a running cancellation, which will end automatically: "+
			"if you have just killed the cancelling process, try again in ten seconds", ErrNotPaused)
	}
	for i := 0; i < len(pauses) && err == nil; i++ {
		_, err = subjectPause{actor: actor, pattern: pattern, key: key, holder: pauses[i].Holder}.set(ctx, tx, 0)
	}
	return err
}

// subjectPause identifies a row of jetbox.subject_pause.
type subjectPause struct{ actor, pattern, key, holder string }

const setSubjectPauseSQL = `SELECT jetbox.set_subject_pause($1, $2, $3, $4, $5, $6)`

// set starts the pause for the duration d, or ends it if d is zero. It reports whether the pause existed.
func (p subjectPause) set(ctx context.Context, db database.DB, d time.Duration) (existed bool, err error) {
	err = database.Transact(ctx, db, func(tx pgx.Tx) error {
		return tx.QueryRow(ctx, setSubjectPauseSQL, p.pattern, p.key, p.holder, wildcard.Pattern([]string{p.pattern}), d, p.actor).Scan(&existed)
	})
	if err != nil {
		return false, fmt.Errorf("%s subject %s: %w", pauseAction(d), p.pattern, err)
	}
	return existed, nil
}

// during keeps the subject paused while the function "do" runs. It pauses the subject for the given length of time, and renews the
// pause when a fifth of that time has passed. If a renewal fails, it cancels that function's context.
//
// Each renewal adds a pause with a holder of its own. Extending the first pause would update the parked messages, and so wait
// for the locks that the function holds on them.
func (p subjectPause) during(ctx context.Context, db *pgxpool.Pool, length time.Duration, do func(context.Context) error) (err error) {
	var pauses []subjectPause
	renew := func(ctx context.Context) error {
		p.holder = uuid.NewString()
		_, err := p.set(ctx, db, length)
		if !database.IsForbidden(err) && database.Code(err) != "25006" { // the pause may exist, unless a missing privilege or read-only mode has prevented it
			pauses = append(pauses, p)
		}
		return err
	}
	defer func() {
		ending, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
		defer cancel()
		for _, p := range slices.Backward(pauses) {
			if _, notResumed := p.set(ending, db, 0); notResumed != nil {
				err = errors.Join(err, fmt.Errorf("%w for up to %s: %w", ErrStillPaused, words.Span(length), notResumed))
				return
			}
		}
	}()
	if err := renew(ctx); err != nil {
		return err
	}
	g, paused := errgroup.WithContext(ctx)
	working, done := context.WithCancel(paused)
	g.Go(func() error {
		defer done()
		return do(paused)
	})
	g.Go(func() error {
		for wait.Sleep(working, length/5) {
			if err := renew(paused); err != nil {
				return err
			}
		}
		return nil
	})
	return g.Wait()
}
