package message

import (
	"context"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/tables/jobfilter"
)

// Origin identifies the event that created a job.
type Origin struct {
	ID      uuid.UUID `json:"id"`
	Subject string    `json:"subject"`
}

// FindEvent returns the event with the given ID, or nil if no job of such an event is on record.
func FindEvent(ctx context.Context, db database.DB, id uuid.UUID) (*Origin, error) {
	return readEvent(ctx, db, jobfilter.EventSQL, jobfilter.Filter{Event: id.String()}.Args())
}

// eventOf returns the event that created a job, or nil if there is none.
func eventOf(ctx context.Context, db database.DB, job uuid.UUID) (*Origin, error) {
	return readEvent(ctx, db, `message_id = @job AND event_id IS NOT NULL`, pgx.NamedArgs{"job": job})
}

// readEvent returns the event of any copy of a job for which where is true.
func readEvent(ctx context.Context, db database.DB, where string, args pgx.NamedArgs) (event *Origin, err error) {
	const columns = `SELECT event_id AS id, event_subject AS subject FROM `
	sql := columns + heldCopies + ` WHERE ` + where + ` UNION ALL ` + columns + outboxCopies + ` WHERE ` + where + ` LIMIT 1`
	err = query{}.read(ctx, db, func(tx pgx.Tx) error {
		events, err := database.Collect[Origin](ctx, tx, "look up the event", sql, args)
		if len(events) > 0 {
			event = &events[0]
		}
		return err
	})
	return event, err
}
