package processor

import (
	"context"
	"fmt"
	"log/slog"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/transact"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/database"
)

// commit writes down how each message of t has ended, and commits that together with the effects.
func (p *Processor) commit(ctx context.Context, t *transact.Transaction) error {
	if err := p.heedAnswers(ctx, t); err != nil {
		return fmt.Errorf("%w: %w", verdict.ErrRecord, err)
	}
	var dead, again []*delivery.Delivery
	for _, d := range t.Failed {
		if d.IsLast() {
			dead = append(dead, d)
		} else {
			d.Delay, d.Waits, again = d.DelayAfter(d.Failure), false, append(again, d)
		}
	}
	wasTried := func(d *delivery.Delivery) bool { return !d.IsRefused() }
	if len(t.Failed) > 0 {
		err := database.Exec(ctx, t.Tx, "settings", database.OursSQL)
		if err == nil {
			err = p.Inbox.NoteAttempts(ctx, t.Tx, delivery.Those(t.Failed, wasTried))
		}
		if err == nil {
			err = p.Inbox.AddDeadLetters(ctx, t.Tx, dead)
		}
		if err != nil {
			return fmt.Errorf("%w: %w", verdict.ErrRecord, err)
		}
	}
	var end pgx.Batch
	end.Queue(database.OursSQL)
	p.Inbox.Check(&end, delivery.Those(dead, wasTried)) // the inbox may have no partition for what was refused
	if len(t.Settled)+len(t.Ran)+len(t.Failed) > 0 {
		done, awaited := delivery.ByAnswer(t.Ran)
		p.Inbox.Record(&end, done)
		p.Inbox.Await(&end, awaited)
		p.Inbox.Forget(&end, slices.Concat(t.Settled, done, dead)) // AddDeadLetters has copied the attempts into the letters
		p.Inbox.KeepLogs(&end, t.Ran, t.Failed)
		p.Inbox.EndPostponed(&end, slices.Concat(t.Settled, t.Ran, dead))
		p.Inbox.KeepCursors(&end, t.Failed, func(d *delivery.Delivery) *string { return d.StoppedAt })
		p.Inbox.EndCursors(&end, done)
		p.Inbox.TakeSteps(&end, done, dead)
		p.Inbox.EndPayloads(&end, done)
		p.Successors.ShowTurns(&end, t.Ran)
		p.Inbox.Postpone(&end, again)
		if p.Open.Err() != nil || !p.Successors.PassTurn(&end, t.Ran) {
			p.Inbox.EndTurns(&end, slices.Concat(t.Settled, done), again)
		}
	}
	for _, d := range again {
		if d.Noted && d.IsBusy() {
			p.Inbox.RemoveAttempt(&end, d)
		}
	}
	defer p.Queue.Committing()() // another batch may begin while this one commits
	return t.Commit(ctx, &end)
}

// heedAnswers moves the failed messages to those that ran whose answer has come from outside: the work was begun, and the
// answer says how it ended. A handler in the transaction runs again if it may, because its own effects are undone.
func (p *Processor) heedAnswers(ctx context.Context, t *transact.Transaction) error {
	asked := delivery.Those(t.Failed, (*delivery.Delivery).AnswersLater)
	if len(asked) == 0 {
		return nil
	}
	done, err := p.Inbox.AnsweredEarly(ctx, t.Tx, asked)
	if err != nil {
		return err
	}
	for _, d := range done {
		if d.Handler.Outside || d.IsLast() {
			d.Decide(nil, nil)
			t.Ran = append(t.Ran, d)
		}
	}
	t.Failed = delivery.Those(t.Failed, func(d *delivery.Delivery) bool { return d.Failure != nil })
	return nil
}

// settle tells the broker how each message of t has ended, once that is committed.
func (p *Processor) settle(ctx context.Context, t *transact.Transaction) {
	for _, d := range t.Ran {
		d.Handler.Judge.Done()
		if d.Next == nil || d.Head != nil { // else the broker keeps it for those that follow
			p.Broker.Ack(ctx, d, delivery.OutcomeCommitted)
		}
	}
	for _, d := range t.Settled {
		if d.State == delivery.Dead {
			p.Broker.Terminate(ctx, d, delivery.OutcomeDuplicate, "already a dead letter")
			continue
		}
		p.Broker.Ack(ctx, d, delivery.OutcomeDuplicate)
	}
	for _, d := range t.NotYet {
		p.Broker.Ack(ctx, d, delivery.OutcomeReturned)
	}
	p.Broker.GiveBack(ctx, t.AtWork, delivery.AskAgain)
	for _, d := range t.Failed {
		p.settleFailed(ctx, d)
	}
}

func (p *Processor) settleFailed(ctx context.Context, d *delivery.Delivery) {
	if d.IsLast() {
		p.Log.LogAttrs(ctx, slog.LevelError, "message is a dead letter", d.Attrs(d.Reason())...)
		p.Broker.Terminate(ctx, d, delivery.OutcomeDead, d.Reason().Error())
		return
	}
	outcome, level := delivery.OutcomeRetry, slog.LevelWarn
	if d.IsBusy() {
		outcome, level = delivery.OutcomeReturned, slog.LevelDebug // its verdict.Judge has said so
	}
	p.Log.LogAttrs(ctx, level, "handler failed, will retry", d.Attrs(d.Failure)...)
	if d.Waits { // it comes again when it has its next turn
		p.Broker.Ack(ctx, d, outcome)
		return
	}
	p.Broker.Redeliver(ctx, d, outcome, d.Delay)
}
