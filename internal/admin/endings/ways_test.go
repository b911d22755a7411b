package endings_test

import (
	"context"
	"errors"
	"time"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/admin/message"
	"github.com/jetboxhq/jetbox/internal/admin/operator"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
	"github.com/jetboxhq/jetbox/internal/tables/jobfilter"
)

// way is one way in which a message can finish.
type way struct {
	status string // the status that is reported afterwards
	step   string // the expected follow-up messages, separated by spaces: "then", "no" or "dead"; empty if there are none
	limits inbox.Limits
	queue  string // the named queue of its handler
	// expiresIn, unless it is zero, gives the message an expiry time.
	expiresIn time.Duration
	// attempt is the handler's behavior for the message. If it is nil, the handler succeeds.
	attempt func(ctx context.Context, l *lab, m inbox.Message[payload]) error
	// before is applied to the published message while no worker is running, and during is applied while the workers are
	// running. Each function is called repeatedly until it returns true.
	before, during func(l *lab, id uuid.UUID) bool
}

var later = inbox.Limits{AnswerWithin: time.Hour}

var errDeclined = errors.New("declined")

// ways lists all ways in which a message can finish. Each is tested with each of the waiters.
var ways = map[string]way{
	"done":                     {status: message.Done, step: "then"},
	"retried":                  {status: message.Done, step: "then", attempt: failFirst},
	"retried late":             {status: message.Done, step: "then", attempt: failFirstForLong}, // the retry waits in Postgres
	"declined":                 {status: message.Done, step: "no", attempt: decline},
	"declined later":           {status: message.Done, step: "no", limits: later, during: (*lab).declineOnceAwaited},
	"dead":                     {status: message.Dead, step: "dead", attempt: giveUp},
	"exhausted":                {status: message.Dead, step: "dead", limits: inbox.Limits{MaxAttempts: 2}, attempt: fail},
	"outdated":                 {status: message.Dead}, // older than the inbox retention: it may have succeeded, so on_dead is not sent
	"untaken":                  {status: message.Dead}, // no stream accepts the message's subject
	"discarded":                {status: message.Cancelled, step: "dead", attempt: giveUp, during: (*lab).discard},
	"redriven":                 {status: message.Done, step: "dead then", attempt: giveUpUntilRedriven, during: (*lab).redrive},
	"cancelled":                {status: message.Cancelled, before: (*lab).cancel},
	"stopped":                  {status: message.Cancelled, attempt: work, during: (*lab).cancelOnceCalled},
	"cancelled in bulk":        {status: message.Cancelled, before: (*lab).cancelInBulk},
	"stopped in bulk":          {status: message.Cancelled, attempt: work, during: func(l *lab, id uuid.UUID) bool { return l.calls(id) > 0 && l.cancelInBulk(id) }},
	"withdrawn in bulk":        {status: message.Cancelled, limits: later, during: func(l *lab, id uuid.UUID) bool { return l.awaits(id) && l.cancelInBulk(id) }},
	"paused":                   {status: message.Done, step: "then", before: (*lab).pause, during: func(l *lab, id uuid.UUID) bool { return l.isParked(id) && l.resume(id) }},
	"cancelled while paused":   {status: message.Cancelled, before: (*lab).pause, during: func(l *lab, id uuid.UUID) bool { return l.isParked(id) && l.cancelInBulk(id) && l.resume(id) }},
	"retried in a named queue": {status: message.Done, step: "then", attempt: failFirstForLong, queue: "bulk"},
	"merged":                   {status: message.Merged},
	"expired":                  {status: message.Expired}, // the message exceeds its stream's max_age
	"too late":                 {status: message.Expired, expiresIn: -time.Second},
	"too late for its retry":   {status: message.Expired, expiresIn: 15 * time.Second, attempt: failForAnHour},
	"claimed":                  {status: message.Done, before: (*lab).claim},
	// A program that uses jetbox.claim reports the failure.
	"failed":                            {status: message.Dead, before: (*lab).fail},
	"answered":                          {status: message.Done, step: "then", limits: later, during: (*lab).answerOnceAwaited},
	"refused":                           {status: message.Dead, step: "dead", limits: later, during: (*lab).refuseOnceAwaited},
	"withdrawn":                         {status: message.Cancelled, limits: later, during: (*lab).cancelOnceAwaited},
	"unanswered":                        {status: message.Dead, step: "dead", limits: inbox.Limits{AnswerWithin: 3 * time.Second, MaxAttempts: 1}},
	"answered before its attempt fails": {status: message.Done, step: "then", limits: later, attempt: answerAndFail},

	// In these cases the stream loses the message, and the relay detects the loss.
	"lost":                      {status: message.Done, step: "then", before: (*lab).purge},
	"lost between two attempts": {status: message.Done, step: "then", attempt: failFirst, during: (*lab).purgeOnceCalled},
	"lost and answered early":   {status: message.Done, step: "then", limits: later, attempt: answerAndFail, during: (*lab).purgeOnceCalled},
	"lost and answered":         {status: message.Done, step: "then", limits: later, during: func(l *lab, id uuid.UUID) bool { return l.awaits(id) && l.purge(id) && l.answerOnceAwaited(id) }},
}

func fail(context.Context, *lab, inbox.Message[payload]) error { return errDeclined }

func failFirst(_ context.Context, _ *lab, m inbox.Message[payload]) error {
	if m.Attempt == 1 {
		return errDeclined
	}
	return nil
}

func failFirstForLong(ctx context.Context, l *lab, m inbox.Message[payload]) error {
	if err := failFirst(ctx, l, m); err != nil {
		return inbox.RetryAfter(6*time.Second, err)
	}
	return nil
}

func failForAnHour(context.Context, *lab, inbox.Message[payload]) error {
	return inbox.RetryAfter(time.Hour, errDeclined)
}

func decline(ctx context.Context, _ *lab, _ inbox.Message[payload]) error {
	_, err := inbox.Declined(ctx, 0)
	return err
}

func giveUp(context.Context, *lab, inbox.Message[payload]) error { return inbox.Permanent(errDeclined) }

func giveUpUntilRedriven(_ context.Context, l *lab, m inbox.Message[payload]) error {
	if _, redriven := l.redriven.Load(m.ID); redriven {
		return nil
	}
	return inbox.Permanent(errDeclined)
}

// work is a handler that blocks until it is cancelled.
func work(ctx context.Context, _ *lab, _ inbox.Message[payload]) error {
	<-ctx.Done()
	return ctx.Err()
}

// answerAndFail simulates a handler whose answer arrives before the handler has returned.
func answerAndFail(ctx context.Context, l *lab, m inbox.Message[payload]) error {
	if l.calls(m.ID) > 1 {
		return nil
	}
	if _, err := l.db.Exec(ctx, answerSQL, m.ID); err != nil {
		return err
	}
	return errDeclined
}

const (
	answerSQL  = `SELECT jetbox.answer($1::uuid, json_build_object('of', $1::uuid))`
	refuseSQL  = `SELECT jetbox.answer_failed($1, 'declined', final => true)`
	declineSQL = `SELECT jetbox.answer($1, jetbox.declined('"expired"'))`
	// The turn argument is the value of the message's Jetbox-Turn header.
	claimSQL = `SELECT jetbox.claim('worker', $1::uuid::text, o.subject, turn => o.turn::text) FROM jetbox.outbox o WHERE o.message_id = $1::uuid ORDER BY o.id DESC LIMIT 1`
	failSQL  = `SELECT (jetbox.fail('worker', $1::uuid::text, o.subject, 'declined', '{}', '{}', max_attempts => 1)).dead IS NOT NULL
		FROM jetbox.outbox o WHERE o.message_id = $1::uuid ORDER BY o.id DESC LIMIT 1`
)

func (l *lab) cancel(id uuid.UUID) bool {
	l.check(operator.Cancel(l.t.Context(), l.db, "ada", id))
	return true
}

func (l *lab) subjectOf(id uuid.UUID) string {
	return ask[string](l, `SELECT subject FROM jetbox.outbox WHERE message_id = $1 LIMIT 1`, id)
}

// cancelInBulk cancels the message with a bulk cancellation that selects it by subject and payload.
func (l *lab) cancelInBulk(id uuid.UUID) bool {
	_, err := operator.CancelAll(l.t.Context(), l.db, "ada", jobfilter.Filter{Subject: l.subjectOf(id), Payload: map[string]string{"end": "true"}}, nil, nil)
	l.check(err)
	return true
}

func (l *lab) pause(id uuid.UUID) bool {
	l.check(operator.PauseSubject(l.t.Context(), l.db, "ada", l.subjectOf(id), "", time.Hour))
	return true
}

func (l *lab) resume(id uuid.UUID) bool {
	l.check(operator.PauseSubject(l.t.Context(), l.db, "ada", l.subjectOf(id), "", 0))
	return true
}

func (l *lab) isParked(id uuid.UUID) bool {
	return ask[bool](l, `SELECT EXISTS (SELECT FROM (SELECT message_id, due_at FROM jetbox.waiting UNION ALL SELECT message_id, due_at FROM jetbox.postponed) w
		JOIN jetbox.subject_pause p ON p.until = w.due_at WHERE w.message_id = $1)`, id)
}

func (l *lab) claim(id uuid.UUID) bool { return ask[bool](l, claimSQL, id) }
func (l *lab) fail(id uuid.UUID) bool  { return ask[bool](l, failSQL, id) }

func (l *lab) cancelOnceCalled(id uuid.UUID) bool  { return l.calls(id) > 0 && l.cancel(id) }
func (l *lab) cancelOnceAwaited(id uuid.UUID) bool { return l.awaits(id) && l.cancel(id) }
func (l *lab) purgeOnceCalled(id uuid.UUID) bool   { return l.calls(id) > 0 && l.purge(id) }

func (l *lab) answerOnceAwaited(id uuid.UUID) bool {
	return l.awaits(id) && ask[bool](l, answerSQL, id)
}

func (l *lab) refuseOnceAwaited(id uuid.UUID) bool {
	return l.awaits(id) && ask[bool](l, refuseSQL, id)
}

func (l *lab) declineOnceAwaited(id uuid.UUID) bool {
	return l.awaits(id) && ask[bool](l, declineSQL, id)
}

func (l *lab) discard(id uuid.UUID) bool {
	did, err := operator.Discard(l.t.Context(), l.db, "ada", deadletter.Filter{IDs: []uuid.UUID{id}}, 1)
	l.check(err)
	return did.Letters == 1
}

func (l *lab) redrive(id uuid.UUID) bool {
	if !ask[bool](l, `SELECT EXISTS (SELECT FROM jetbox.dead_letter WHERE message_id = $1)`, id) {
		return false
	}
	l.redriven.Store(id, true)
	_, err := operator.Redrive(l.t.Context(), l.db, "ada", deadletter.Filter{IDs: []uuid.UUID{id}}, 1)
	l.check(err)
	return true
}
