package message

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/database"
)

// Relative identifies a related message, such as the one whose handler enqueued this message.
type Relative struct {
	ID      uuid.UUID `json:"id"`
	Subject string    `json:"subject,omitempty"`
	State   string    `json:"state,omitempty" doc:"Only in same_event: the job's state"`
	At      time.Time `json:"-"` // when the related message was enqueued; not set for CameFrom
}

// BatchProgress counts the members of a batch by outcome.
type BatchProgress struct {
	Total     int       `json:"total"`
	Done      int       `json:"done"`
	Dead      int       `json:"dead"`
	Cancelled int       `json:"cancelled"`
	Expired   int       `json:"expired" doc:"The number of jobs that expired"`
	CreatedAt time.Time `json:"-"`
	CountedAt time.Time `json:"-"`
}

// Ended returns the number of finished messages.
func (b BatchProgress) Ended() int { return b.Done + b.Dead + b.Cancelled + b.Expired }

// Percent returns the percentage of finished messages.
func (b BatchProgress) Percent() *int { return new(100 * b.Ended() / max(b.Total, 1)) }

// Progress returns a summary such as "998 of 1000 finished, 2 dead".
func (b BatchProgress) Progress() string {
	text := fmt.Sprintf("%d of %d finished", b.Ended(), b.Total)
	for i, n := range []int{b.Dead, b.Cancelled, b.Expired} {
		if n > 0 {
			text += fmt.Sprintf(", %d %s", n, []string{"dead", "cancelled", "expired"}[i])
		}
	}
	return text
}

// Kin lists the messages that are related to a message. ReadStatus sets only the fields about batches, and ReadKin sets all fields.
type Kin struct {
	CameFrom  *Relative      `json:"came_from,omitempty" db:"-" doc:"With related=true: the job that created this job, either from its handler or as a next step such as then or on_dead"`
	LedTo     []Relative     `json:"led_to,omitempty" db:"-" doc:"With related=true: the first 100 jobs that this job created"`
	Event     *Origin        `json:"event,omitempty" db:"-" doc:"With related=true: the event that created this job"`
	SameEvent []Relative     `json:"same_event,omitempty" db:"-" doc:"With related=true: the other jobs of the event that created this job"`
	MemberOf  []Relative     `json:"member_of,omitempty" db:"-" doc:"The final jobs of the batches that this job belongs to"`
	Batch     *BatchProgress `json:"batch,omitempty" db:"-" doc:"If this is the final job of a batch, the progress of that batch"`
}

const (
	kinSQL   = `SELECT led_to, id, subject, '' AS state, coalesce(enqueued_at, 'epoch') AS at FROM jetbox.kin($1)`
	eventSQL = `WITH job AS (SELECT * FROM jetbox.event_jobs($1))
SELECT j.id, j.subject, coalesce(s.state, 'unknown') AS state, j.at FROM job j LEFT JOIN jetbox.states(ARRAY (SELECT id FROM job)) s USING (id) ORDER BY j.subject`

	// batchSQL rechecks the dead members of open batches, because the relay notices a redrive only when all other members have ended.
	batchSQL = `
SELECT message_id AS id, subject, created_at, total, b.done + r.done AS done, b.dead - cardinality(m.ids) + r.dead AS dead,
	b.cancelled + r.cancelled AS cancelled, b.expired + r.expired AS expired, coalesce(b.ended_at, clock_timestamp()) AS counted_at
FROM jetbox.batch b, LATERAL (
	SELECT ARRAY (SELECT runs_as FROM jetbox.batch_member WHERE batch = b.message_id AND state = 'dead' AND batch = $1 AND b.ended_at IS NULL) AS ids OFFSET 0
) m, LATERAL (
	SELECT count(*) FILTER (WHERE ended_as = 'done') AS done, count(*) FILTER (WHERE ended_as = 'dead') AS dead,
		count(*) FILTER (WHERE ended_as = 'cancelled') AS cancelled, count(*) FILTER (WHERE ended_as = 'expired') AS expired FROM jetbox.ends(m.ids)
) r
WHERE message_id = $1 OR message_id IN (SELECT batch FROM jetbox.batch_member WHERE message_id = $1)`
)

// ReadKin returns all related messages that are still recorded. It is more expensive than ReadStatus, because CameFrom and LedTo
// require a search.
func ReadKin(ctx context.Context, db database.DB, id uuid.UUID) (Kin, error) {
	k, err := readBatches(ctx, db, id)
	if err != nil {
		return k, err
	}
	if k.Event, err = eventOf(ctx, db, id); err != nil {
		return k, err
	}
	if k.SameEvent, err = database.Collect[Relative](ctx, db, "message: read the jobs of the same event", eventSQL, id); err != nil {
		return k, err
	}
	relatives, err := database.Collect[struct {
		LedTo bool
		Relative
	}](ctx, db, "message: read related jobs", kinSQL, id)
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
	}](ctx, db, "message: read batches", batchSQL, id)
	for _, b := range batches {
		if b.ID == id {
			k.Batch = &b.BatchProgress
		} else {
			k.MemberOf = append(k.MemberOf, Relative{ID: b.ID, Subject: b.Subject, At: b.CreatedAt})
		}
	}
	return k, err
}

// moments converts k to entries for a message's history, which starts at began.
func (k Kin) moments(began time.Time) (list []Moment) {
	add := func(at time.Time, what, text string, r Relative) {
		list = append(list, Moment{At: at, What: what, Text: strings.TrimSpace(text + r.Subject), Other: &r.ID, OtherState: r.State})
	}
	if k.CameFrom != nil {
		add(began, "came from", "", *k.CameFrom)
	}
	for _, r := range k.LedTo {
		add(r.At, "led to", "", r)
	}
	if e := k.Event; e != nil {
		add(began, FromEvent, "", Relative{ID: e.ID, Subject: e.Subject})
	}
	for _, r := range k.SameEvent {
		add(began, "same event", "", r)
	}
	for _, r := range k.MemberOf {
		add(r.At, "member of", "the batch that precedes ", r)
	}
	if b := k.Batch; b != nil {
		list = append(list, Moment{At: b.CreatedAt, What: "follows", Text: fmt.Sprintf("a batch of %d jobs", b.Total)},
			Moment{At: b.CountedAt, What: "batch", Text: b.Progress()})
	}
	return list
}
