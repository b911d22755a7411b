// Package successors runs messages right behind the one that has its turn, without a turn of their own. The functions
// take_along and pass_turn in migrations/functions/successors.sql choose these messages, and say why order and limits hold.
//
// Only one message of an ordered key is in the stream at a time. The worker that gets it reads the next messages of the
// key from jetbox.waiting, and runs them behind it in the same transaction. If one fails, it is rolled back, and those
// behind it do not run.
package successors

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/store"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/streams"
)

// Successors finds the messages that may run behind others.
type Successors struct {
	Inbox          store.Store
	Admission      *delivery.Admission
	Stream         string
	FilterSubjects []string
	AckWait        time.Duration
	BatchSize      int // of a transaction

	leaders leaders
}

const (
	successorColumns = `id, head, message_id, subject, coalesce(key, '') AS key, headers, payload, payload_bytes, coalesce(content_type, '') AS content_type`
	// subjectsSQL is the regular expression for the subjects that may be prefetched. It matches none while the consumer is paused.
	subjectsSQL  = `CASE WHEN jetbox.is_paused($3, $7) THEN '^$' ELSE $4 END`
	takeAlongSQL = `SELECT ` + successorColumns + ` FROM jetbox.take_along($1, $2, $3, ` + subjectsSQL + `, $5, $6)`
)

// successor is a message in jetbox.waiting, behind Head.
type successor struct {
	ID   int64
	Head uuid.UUID
	delivery.Stored
}

// SlowBatch ends a transaction of slow handlers early: messages wait for its COMMIT, and others for its locks.
const SlowBatch = 250 * time.Millisecond

// fairTime is how long a turn lasts where keys take turns: one message, or as many as fit.
const fairTime = 20 * time.Millisecond

// TakeAlong returns the messages that may run in tx behind ds, in their order, and those that are done already.
func (s *Successors) TakeAlong(ctx context.Context, tx pgx.Tx, ds []*delivery.Delivery) (along, settled []*delivery.Delivery, err error) {
	heads := map[uuid.UUID]*delivery.Delivery{}
	var asked []*delivery.Delivery
	var singly []bool
	most, quick := s.BatchSize-len(ds), s.BatchSize
	for _, d := range ds {
		if h := d.Handler; d.HasSuccessors && !d.AnswersLater() {
			heads[d.Env.ID], asked, singly = d, append(asked, d), append(singly, h.Single || h.LookUp != nil)
			most, quick = min(most, h.Speed.Within(SlowBatch)), min(quick, h.Speed.Within(fairTime))
		}
	}
	if len(asked) == 0 || most <= 0 {
		return nil, nil, nil
	}
	// Its error comes from the rows again.
	rows, _ := tx.Query(ctx, takeAlongSQL, delivery.IDs(asked), singly, s.Stream, streams.Pattern(s.FilterSubjects), most, quick, s.Inbox.Consumer)
	found, err := pgx.CollectRows(rows, pgx.RowToStructByName[successor])
	if err != nil {
		return nil, nil, fmt.Errorf("take messages along: %w", err)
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
	s.Inbox.LoadInbox(&b, behind) // a replay can bring back messages that are already done
	if err := tx.SendBatch(ctx, &b).Close(); err != nil {
		return nil, nil, fmt.Errorf("take messages along: %w", err)
	}
	along, settled = runnable(behind)
	return along, settled, nil
}

// runnable returns those of behind that can run in the transaction of their head, up to the first one of each head that
// cannot, and those that are done.
func runnable(behind []*delivery.Delivery) (along, settled []*delivery.Delivery) {
	ended := map[*delivery.Delivery]bool{} // the next message there needs a turn of its own
	for _, d := range behind {
		switch {
		case ended[d.Head]:
		case d.State == delivery.Done:
			settled = append(settled, d)
		case d.State == delivery.DeadLetter, d.Finished, d.AnswersLater(), d.MustRunAlone(), d.HadLastAttempt():
			ended[d.Head] = true
		default:
			along = append(along, d)
		}
	}
	return along, settled
}

// follow makes a delivery that comes with head.
func (s *Successors) follow(head *delivery.Delivery, w *successor) (*delivery.Delivery, error) {
	d, err := w.Delivery(&jetstream.MsgMetadata{Stream: head.Meta.Stream, Consumer: head.Meta.Consumer, Timestamp: head.Meta.Timestamp, NumDelivered: 1}, head.Env.Turn)
	if err != nil {
		return nil, err
	}
	d.Head, d.Position = head, w.ID
	s.Admission.Admit(d)
	return d, nil
}

// passFor is for how long one message of the stream stands for those that follow it. Until then the broker
// counts it as not done.
const passFor = 10 * time.Second

const (
	passTurnSQL  = `SELECT ` + successorColumns + ` FROM jetbox.pass_turn($1, $2, $3, ` + subjectsSQL + `, $5, $6)`
	showTurnsSQL = `SELECT jetbox.show_turns($1, $2)`
)

// ShowTurns queues the record of which messages of ran have had their turn behind another one.
func (s *Successors) ShowTurns(b *pgx.Batch, ran []*delivery.Delivery) {
	if along := delivery.Those(ran, func(d *delivery.Delivery) bool { return d.Head != nil }); len(along) > 0 {
		b.Queue(showTurnsSQL, delivery.IDs(along), s.Stream)
	}
}

// PassTurn ends the turn of d, which is done, and passes it directly to the next message. That message is in d.Next once b has been
// committed. PassTurn does nothing and returns false unless d was an external call with a turn.
func (s *Successors) PassTurn(b *pgx.Batch, d *delivery.Delivery) bool {
	if !d.Handler.Outside || d.AnswersLater() || !d.HasTurn() {
		return false
	}
	head := cmp.Or(d.Head, d)
	age := time.Since(head.Arrived)
	if age > passFor {
		return false
	}
	lasts := d.Handler.Limits.Timeout + s.AckWait
	b.Queue(passTurnSQL, d.ID(), head.ID(), s.Stream, streams.Pattern(s.FilterSubjects), lasts, age < fairTime, s.Inbox.Consumer).Query(func(rows pgx.Rows) error {
		found, err := pgx.CollectRows(rows, pgx.RowToStructByName[successor])
		if err == nil && len(found) > 0 {
			d.Next, err = s.follow(head, &found[0])
		}
		return err
	})
	return true
}

const partRunSQL = `SELECT jetbox.part_run($1, 100)`

// Part has the messages that wait behind d take their turns one by one, so that none of them is taken along. A worker
// may have died of one that came behind d.
func Part(ctx context.Context, db database.DB, d *delivery.Delivery) error {
	return database.Transact(ctx, db, func(tx pgx.Tx) error {
		return database.Exec(ctx, tx, "part the messages behind another one", partRunSQL, delivery.IDs([]*delivery.Delivery{d}))
	})
}
