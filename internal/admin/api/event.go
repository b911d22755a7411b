package api

import (
	"context"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox"
	"github.com/jetboxhq/jetbox/internal/admin/operator"
	"github.com/jetboxhq/jetbox/internal/database"
)

// Event is the body of POST /events.
type Event struct {
	Subject string  `json:"subject" maxLength:"200" doc:"The event's subject, such as orders.placed."`
	Payload value   `json:"payload" doc:"Any JSON value. It is preserved byte for byte."`
	Key     string  `json:"key,omitempty" maxLength:"200" doc:"The key of each of the event's jobs."`
	Headers headers `json:"headers,omitempty" doc:"The headers of each of the event's jobs."`
}

// Published is the response to POST /events.
type Published struct {
	ID   uuid.UUID   `json:"id" doc:"The event's ID"`
	Jobs []uuid.UUID `json:"jobs" doc:"One job for each handler that listens to the event, and the event itself if a stream keeps it"`
}

type publishOutput struct{ Body Published }

// publish gives a repeated request the event ID of the first one, so that its jobs are duplicates, which workers skip.
func (a *API) publish(ctx context.Context, in *createBatchInput) (*publishOutput, error) {
	e, err := decode[Event](in.RawBody)
	if err != nil {
		return nil, err
	}
	if e.Subject == "" {
		return nil, badJSON("/subject", "is required")
	}
	msg, err := a.messageOf(BatchJob{Subject: &e.Subject, Payload: e.Payload, Key: e.Key, Headers: e.Headers}, "")
	if err != nil {
		return nil, err
	}
	var jobs []uuid.UUID
	err = database.Transact(ctx, a.db, func(tx pgx.Tx) (err error) {
		if msg.ID, err = claim(ctx, tx, in.IdempotencyKey, in.RawBody, jetbox.NewID(time.Now())); err != nil {
			return err
		}
		jobs, err = jetbox.Publish(ctx, tx, msg)
		return err
	})
	return &publishOutput{Published{msg.ID, jobs}}, err
}

type listListenersOutput struct {
	Body struct {
		Listeners []operator.Listener `json:"listeners"`
	}
}

func (a *API) listListeners(ctx context.Context, _ *struct{}) (out *listListenersOutput, err error) {
	out = &listListenersOutput{}
	out.Body.Listeners, err = operator.ListListeners(ctx, a.db)
	return out, err
}
