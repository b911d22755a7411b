package api

import (
	"context"
	"encoding/json"
	"net/http"
	"time"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/admin/operator"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/deadletter"
)

type listDeadInput struct {
	Consumer string `query:"consumer"`
	Subject  string `query:"subject"`
	Reason   string `query:"reason" doc:"A part of the reason"`
	Limit    int    `query:"limit" default:"100" minimum:"1" maximum:"1000"`
	Cursor   string `query:"cursor" doc:"The next from the answer before"`
}

type listDeadOutput struct {
	Body struct {
		Letters []deadletter.Summary `json:"letters"`
		Next    string               `json:"next,omitempty" doc:"The cursor of the next page; absent on the last"`
	}
}

type getDeadOutput struct {
	Body struct {
		Letters []deadletter.Full `json:"letters" doc:"One for each consumer that gave up"`
	}
}

// Redrive is the body of POST /dead/redrive.
type Redrive struct {
	Consumer string     `json:"consumer,omitempty"`
	Subject  string     `json:"subject,omitempty"`
	Reason   string     `json:"reason,omitempty" doc:"A part of the reason"`
	Before   *time.Time `json:"before,omitempty" doc:"Only letters that died before this time. Copy it from the first answer into each further request: otherwise letters that die again are sent again and again"`
	// What on_dead did, such as a refund, stays done.
	SkipFollowed bool `json:"skip_followed,omitempty" doc:"Leave out letters whose on_dead message was sent"`
	Limit        int  `json:"limit,omitempty" minimum:"1" maximum:"500" doc:"At most this many letters in one request. 100 if absent"`
	// Without it, as many as a request takes would hide all that died later.
	Except []uuid.UUID `json:"except,omitempty" maxItems:"1000" doc:"Leave out these messages, such as those that earlier answers have refused"`
}

type redriveManyInput struct {
	RawBody []byte `contentType:"application/json"`
}

type redriveManyOutput struct {
	Body struct {
		operator.Outcome
		More   bool      `json:"more" doc:"There may be more: repeat the request"`
		Before time.Time `json:"before"`
	}
}

func (a *API) listDead(ctx context.Context, in *listDeadInput) (*listDeadOutput, error) {
	after, err := deadletter.ParsePlace(in.Cursor)
	if err != nil {
		return nil, problem(http.StatusBadRequest, "invalid_request", "the cursor is not the next of an earlier answer").at("cursor", "is not a cursor")
	}
	select {
	case a.searches <- struct{}{}:
		defer func() { <-a.searches }()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	f := deadletter.Filter{Consumer: in.Consumer, Subject: in.Subject, Reason: in.Reason}
	out := &listDeadOutput{}
	out.Body.Letters, err = deadletter.List(ctx, a.db, f, after, in.Limit)
	if n := len(out.Body.Letters); n == in.Limit {
		out.Body.Next = out.Body.Letters[n-1].Place().String()
	}
	return out, err
}

// getDead shows payloads, which other operations never do.
func (a *API) getDead(ctx context.Context, in *jobInput) (*getDeadOutput, error) {
	letters, err := deadletter.Show(ctx, a.db, in.ID)
	if err == nil && len(letters) == 0 {
		err = problem(http.StatusNotFound, "not_found", "no dead letter has this ID")
	}
	for i := range letters {
		if a.cfg.HidePayloads {
			letters[i].Headers, letters[i].Payload, letters[i].PayloadBytes = nil, nil, nil
		}
	}
	out := &getDeadOutput{}
	out.Body.Letters = letters
	return out, err
}

// redrive answers a repeated request with what has become of the message.
func (a *API) redrive(ctx context.Context, in *jobInput) (*statusOutput, error) {
	out, err := operator.Redrive(ctx, a.db, owner(ctx), deadletter.Filter{IDs: []uuid.UUID{in.ID}}, 100)
	if err != nil {
		return nil, err
	}
	if len(out.Refused) > 0 {
		return nil, problem(http.StatusUnprocessableEntity, "job_refused", "the message cannot go out again: "+out.Refused[0].Rule)
	}
	s, err := a.status(ctx, in.ID)
	return &statusOutput{s}, err
}

func (a *API) redriveMany(ctx context.Context, in *redriveManyInput) (*redriveManyOutput, error) {
	r, err := parseRedrive(in.RawBody)
	if err != nil {
		return nil, err
	}
	f := deadletter.Filter{Consumer: r.Consumer, Subject: r.Subject, Reason: r.Reason, Except: r.Except, Unfollowed: r.SkipFollowed}
	if r.Before != nil {
		f.Before = *r.Before
	} else if f.Before, err = database.Clock(ctx, a.db); err != nil {
		return nil, err
	}
	out := &redriveManyOutput{}
	out.Body.Before = f.Before
	out.Body.Outcome, err = operator.Redrive(ctx, a.db, owner(ctx), f, r.Limit)
	if out.Body.Messages == nil {
		out.Body.Messages = []uuid.UUID{}
	}
	out.Body.More = out.Body.Letters+len(out.Body.Refused) >= r.Limit
	return out, err
}

func parseRedrive(body []byte) (Redrive, error) {
	r, err := decode[Redrive](body)
	if err != nil {
		return r, err
	}
	var members map[string]json.RawMessage
	if err := json.Unmarshal(body, &members); err != nil {
		return r, err
	}
	for name, value := range members {
		if text := string(value); text == "null" || text == `""` { // a client's variable that was not set: not all letters
			return r, badJSON("/"+name, "is empty: leave it out if it does not matter")
		}
	}
	if members["limit"] == nil {
		r.Limit = 100
	}
	if r.Limit < 1 || r.Limit > 500 {
		return r, badJSON("/limit", "is not 1 to 500")
	}
	if len(r.Except) > 1000 {
		return r, badJSON("/except", "names more than 1000 messages")
	}
	return r, nil
}
