// Package successors runs waiting messages directly after the message that has its turn, without giving each of them a
// turn. The functions take_along and pass_turn in migrations/functions/successors.sql choose these messages, and
// explain why order and limits still hold.
//
// Only one message of an ordered key is in the stream at a time. The worker that receives it fetches the key's next
// message from jetbox.waiting in the transaction that commits the first, and passes the turn to it. For a handler that takes batches, it
// prefetches many messages instead, and runs them in the same transaction. If one fails, it is rolled back, and the later ones do not run.
package successors

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/store"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/job/wildcard"
	"github.com/jetboxhq/jetbox/internal/job/wire"
)

// Successors finds the waiting messages that may run directly after a message that has its turn.
type Successors struct {
	Inbox          store.Store
	Admission      *delivery.Admission
	Stream         string
	FilterSubjects []string
	AckWait        time.Duration
	BatchSize      int // the maximum number of messages in a transaction

	leaders      leaders
	findSubjects sync.Once
	subjects     []string // see transactional
}

const (
	successorColumns = `id, head, message_id, subject, coalesce(key, '') AS key, headers, payload, payload_bytes, coalesce(content_type, '') AS content_type`
	// subjectsSQL is the regular expression for the subjects that may be prefetched. It matches no subject while the
	// consumer is paused.
	subjectsSQL  = `CASE WHEN jetbox.is_paused($3, $7) THEN '^$' ELSE $4 END`
	takeAlongSQL = `SELECT ` + successorColumns + ` FROM jetbox.take_along($1, $2, $3, ` + subjectsSQL + `, $5, $6)`
)

// successor is a message in jetbox.waiting that is queued behind the message Head.
type successor struct {
	ID   int64
	Head uuid.UUID
	delivery.Stored
}

// SlowBatch is the time after which a transaction starts no more handlers. A longer transaction would delay both its own
// finished messages, which are waiting for the COMMIT, and other transactions that are waiting for its locks.
const SlowBatch = 250 * time.Millisecond

// fairTime is the length of a turn on a fair subject. A turn covers as many messages as fit into this time, and at
// least one.
const fairTime = 20 * time.Millisecond

// TakeAlong prefetches the successors of ds. It returns those that may run in tx, in order, and those that are already
// done.
func (s *Successors) TakeAlong(ctx context.Context, tx pgx.Tx, ds []*delivery.Delivery) (along, settled []*delivery.Delivery, err error) {
	heads := map[uuid.UUID]*delivery.Delivery{}
	var asked []*delivery.Delivery
	var singly []bool
	most, quick := s.BatchSize-len(ds), s.BatchSize
	for _, d := range ds {
		if h := d.Handler; d.HasSuccessors && !d.AnswersLater() {
			heads[d.Env.ID], asked, singly = d, append(asked, d), append(singly, h.LookUp != nil)
			most, quick = min(most, h.Speed.Within(SlowBatch)), min(quick, h.Speed.Within(fairTime))
		}
	}
	if len(asked) == 0 || most <= 0 {
		return nil, nil, nil
	}
	found, err := database.Collect[successor](ctx, tx, "prefetch successors", takeAlongSQL, delivery.IDs(asked), singly, s.Stream, wildcard.Pattern(s.FilterSubjects), most, quick, s.Inbox.Consumer)
	if err != nil {
		return nil, nil, err
	}
	s.leaders.learn(s.BatchSize, len(asked), len(found), most)
	if len(found) == 0 {
		return nil, nil, nil
	}
	slices.SortFunc(found, func(a, b successor) int { return cmp.Compare(a.ID, b.ID) })
	behind := make([]*delivery.Delivery, len(found))
	for i := range found {
		if behind[i], err = s.follow(heads[found[i].Head], &found[i]); err != nil {
			return nil, nil, err
		}
	}
	var b pgx.Batch
	s.Inbox.Peek(&b, behind) // a replay can bring back messages that are already done
	if err := tx.SendBatch(ctx, &b).Close(); err != nil {
		return nil, nil, fmt.Errorf("prefetch successors: %w", err)
	}
	along, settled = runnable(behind)
	return along, settled, nil
}

// runnable returns the successors that can run in their head's transaction, and those that are already done. For each
// head, it stops at the first successor that cannot run there.
func runnable(behind []*delivery.Delivery) (along, settled []*delivery.Delivery) {
	ended := map[*delivery.Delivery]bool{} // the heads whose next successor cannot run here, and so needs a turn of its own
	for _, d := range behind {
		switch {
		case ended[d.Head]:
		case d.State == delivery.Done:
			settled = append(settled, d)
		case d.Handler != d.Head.Handler, !d.MayJoinBatch():
			ended[d.Head] = true
		default:
			along = append(along, d)
		}
	}
	return along, settled
}

// follow returns the Delivery for a successor of head.
func (s *Successors) follow(head *delivery.Delivery, w *successor) (*delivery.Delivery, error) {
	d, err := w.Behind(head, w.ID)
	if err != nil {
		return nil, err
	}
	s.Admission.Admit(d)
	return d, nil
}

// passFor limits how long a turn is passed from message to message. The first message of the chain stays unacknowledged
// in NATS for that time.
const passFor = 10 * time.Second

const (
	passTurnSQL  = `SELECT ` + successorColumns + `, is_new FROM jetbox.pass_turn($7, $1, $2, $3, $4, $5, $6)`
	showTurnsSQL = `SELECT jetbox.show_turns($1, $2)`
)

// ShowTurns queues a statement that publishes the prefetched messages among the deliveries that have run. These
// messages came directly from Postgres, so the stream's other consumers would otherwise not receive them. It skips the messages of a
// work queue, which has no such consumers. Only those messages have a wire.OriginHeader.
func (s *Successors) ShowTurns(b *pgx.Batch, ran []*delivery.Delivery) {
	along := delivery.Those(ran, func(d *delivery.Delivery) bool {
		return d.Head != nil && d.Head.Msg.Headers().Get(wire.OriginHeader) == ""
	})
	if len(along) > 0 {
		b.Queue(showTurnsSQL, delivery.IDs(along), s.Stream)
	}
}

// PassTurn ends the turn of d, which is done, and passes it directly to the next message. Once b has been committed,
// d.Next is set to that message. PassTurn does nothing and returns false unless d has a turn, and its handler
// does not take batches. A fetched retry cannot pass its turn, because it has no message in NATS whose redelivery would free that turn after a crash.
func (s *Successors) PassTurn(b *pgx.Batch, d *delivery.Delivery) bool {
	if d.Handler == nil || d.TakesBatches() || d.AnswersLater() || !d.HasTurn() || d.IsRetry {
		return false
	}
	head, subjects, limit := cmp.Or(d.Head, d), s.FilterSubjects, passFor
	if !head.Handler.Outside { // the chain occupies one of the few slots for transactions, so it must be short and make no external calls
		subjects, limit = append(s.transactional(), d.Subject()), SlowBatch
	}
	age := time.Since(head.Arrived)
	if age > limit {
		return false
	}
	lasts, sent := d.Handler.Limits.Timeout+s.AckWait, time.Now()
	b.Queue(passTurnSQL, d.ID(), head.ID(), s.Stream, wildcard.Pattern(subjects), lasts, age < fairTime, s.Inbox.Consumer).Query(func(rows pgx.Rows) error {
		found, err := pgx.CollectRows(rows, pgx.RowToStructByName[struct {
			successor
			IsNew bool
		}])
		if err != nil || len(found) == 0 {
			return err
		}
		if d.Next, err = s.follow(head, &found[0].successor); err == nil && found[0].IsNew {
			d.Next.NoteCheck(sent)
		}
		return err
	})
	return true
}

// transactional returns the subjects of this queue whose jobs all run in a transaction.
func (s *Successors) transactional() []string {
	s.findSubjects.Do(func() {
		var outside []string
		for _, h := range s.Admission.Handlers {
			if h.Outside {
				outside = append(outside, h.Subject)
			} else if wildcard.AnyCovers(s.FilterSubjects, h.Subject) && (outside == nil || !wildcard.Overlap(outside, []string{h.Subject})) {
				s.subjects = append(s.subjects, h.Subject)
			}
		}
	})
	return slices.Clip(s.subjects)
}

// ForgetPassedTurns clears the field Next of each delivery. It is called when a transaction for ds begins, because an earlier
// transaction may have passed their turns to successors and then failed.
func ForgetPassedTurns(ds []*delivery.Delivery) {
	for _, d := range ds {
		d.Next = nil
	}
}

const partRunSQL = `SELECT jetbox.part_run($1, 100)`

// Part disables prefetching for the messages that are waiting behind d, so that each gets its own turn. It is used when
// one of d's successors may have crashed a worker.
func Part(ctx context.Context, db database.DB, d *delivery.Delivery) error {
	return database.ExecTx(ctx, db, "disable prefetching for the job's successors", partRunSQL, delivery.IDs([]*delivery.Delivery{d}))
}
