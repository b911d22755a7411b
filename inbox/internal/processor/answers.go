package processor

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/transact"
	"github.com/jetboxhq/jetbox/internal/database"
)

// applyEarlyAnswers lets the answers that have arrived before their handlers returned determine the outcomes.
//
// If the handler does not wait for an answer, an answer replaces whatever it has returned. If it does wait, the answer shows
// that the work was started, so it replaces the handler's error. There is one exception: after a successful answer, a
// transactional handler is still retried if the message has an attempt left, because its own effects were rolled back.
func (p *Processor) applyEarlyAnswers(ctx context.Context, t *transact.Transaction) error {
	var failedToStart, mayHaveResult []*delivery.Delivery
	for _, d := range t.Finished {
		switch {
		case d.State != delivery.New || d.Handler == nil:
		case d.AnswersLater():
			if d.Failure != nil {
				failedToStart = append(failedToStart, d)
			}
		case d.Handler.Outside && (d.Answered || givesUp(d)):
			mayHaveResult = append(mayHaveResult, d)
		}
	}
	if len(failedToStart)+len(mayHaveResult) == 0 {
		return nil
	}
	var b pgx.Batch
	b.Queue(database.OursSQL)
	if len(mayHaveResult) > 0 {
		p.Inbox.EarlyResults(&b, mayHaveResult, slices.ContainsFunc(mayHaveResult, givesUp))
	}
	if len(failedToStart) > 0 {
		p.Inbox.EarlyAnswers(&b, failedToStart, func(d *delivery.Delivery, failure error) {
			if failure != nil {
				d.Failure = failure
			} else if d.Handler.Outside || d.IsLastAttempt() {
				d.Finish(nil, nil)
			}
		})
	}
	if err := t.Tx.SendBatch(ctx, &b).Close(); err != nil {
		return fmt.Errorf("check for early answers: %w", err)
	}
	return nil
}

// givesUp reports whether d is about to become a dead letter.
func givesUp(d *delivery.Delivery) bool { return d.Failure != nil && d.IsLastAttempt() }
