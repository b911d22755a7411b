package message

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/database"
)

// Relative is a message that another one came from, or led to.
type Relative struct {
	ID      uuid.UUID `json:"id"`
	Subject string    `json:"subject,omitempty"`
	At      time.Time `json:"-"` // when it was enqueued, of one that another one led to
}

// BatchProgress is how far the messages are that another one follows.
type BatchProgress struct {
	Total     int       `json:"total"`
	Done      int       `json:"done"`
	Dead      int       `json:"dead"`
	Cancelled int       `json:"cancelled"`
	Expired   int       `json:"expired" doc:"Their stream has dropped them for its max_age"`
	CreatedAt time.Time `json:"-"`
	CountedAt time.Time `json:"-"`
}

// Ended is how many messages are not open any more.
func (b BatchProgress) Ended() int { return b.Done + b.Dead + b.Cancelled + b.Expired }

// Percent is how many of a hundred have ended.
func (b BatchProgress) Percent() *int { return new(100 * b.Ended() / max(b.Total, 1)) }

// Progress is the same in a few words: 998 of 1000 have ended, 2 dead.
func (b BatchProgress) Progress() string {
	text := fmt.Sprintf("%d of %d have ended", b.Ended(), b.Total)
	for i, n := range []int{b.Dead, b.Cancelled, b.Expired} {
		if n > 0 {
			text += fmt.Sprintf(", %d %s", n, []string{"dead", "cancelled", "expired"}[i])
		}
	}
	return text
}

// Kin says which other messages a message belongs to. ReadStatus fills in what concerns batches, and ReadKin all.
type Kin struct {
	CameFrom *Relative      `json:"came_from,omitempty" db:"-" doc:"With related=true: the job whose handler, result or dead letter made this one"`
	LedTo    []Relative     `json:"led_to,omitempty" db:"-" doc:"With related=true: the jobs that this one made, the first hundred"`
	MemberOf []Relative     `json:"member_of,omitempty" db:"-" doc:"The jobs that come when this one and others have ended"`
	Batch    *BatchProgress `json:"batch,omitempty" db:"-" doc:"How far the jobs are that this one comes after"`
}

const (
	kinSQL   = `SELECT led_to, id, subject, coalesce(enqueued_at, 'epoch') AS at FROM jetbox.kin($1)`
	batchSQL = `
SELECT message_id AS id, subject, created_at, total, done, dead, cancelled, expired, coalesce(ended_at, clock_timestamp()) AS counted_at
FROM jetbox.batch WHERE message_id = $1 OR message_id IN (SELECT batch FROM jetbox.batch_member WHERE message_id = $1)`
)

// ReadKin returns all that the tables remember of that. What it came from and led to takes a search.
func ReadKin(ctx context.Context, db database.DB, id uuid.UUID) (Kin, error) {
	k, err := readBatches(ctx, db, id)
	if err != nil {
		return k, err
	}
	relatives, err := database.Collect[struct {
		LedTo bool
		Relative
	}](ctx, db, "message: came from and led to", kinSQL, id)
	for _, r := range relatives {
		if r.LedTo {
			k.LedTo = append(k.LedTo, r.Relative)
		} else {
			k.CameFrom = &r.Relative
		}
	}
	return k, err
}

func readBatches(ctx context.Context, db database.DB, id uuid.UUID) (k Kin, err error) {
	batches, err := database.Collect[struct {
		ID      uuid.UUID
		Subject string
		BatchProgress
	}](ctx, db, "message: batches", batchSQL, id)
	for _, b := range batches {
		if b.ID == id {
			k.Batch = &b.BatchProgress
		} else {
			k.MemberOf = append(k.MemberOf, Relative{b.ID, b.Subject, b.CreatedAt})
		}
	}
	return k, err
}

// moments tells k as a part of the story that began at a time.
func (k Kin) moments(began time.Time) (list []Moment) {
	add := func(at time.Time, what, text string, r Relative) {
		list = append(list, Moment{At: at, What: what, Text: strings.TrimSpace(text + r.Subject), Other: &r.ID})
	}
	if k.CameFrom != nil {
		add(began, "came from", "", *k.CameFrom)
	}
	for _, r := range k.LedTo {
		add(r.At, "led to", "", r)
	}
	for _, r := range k.MemberOf {
		add(r.At, "member of", "the batch before ", r)
	}
	if b := k.Batch; b != nil {
		list = append(list, Moment{At: b.CreatedAt, What: "follows", Text: fmt.Sprintf("a batch of %d messages", b.Total)},
			Moment{At: b.CountedAt, What: "batch", Text: b.Progress()})
	}
	return list
}
