package api

import (
	"context"
	"errors"
	"net/http"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/jetboxhq/jetbox/internal/progress"
)

// What the HTTP endpoint that works on a job says of it. Its token came with the message, and is none of the API.

// Progress is the body of POST /jobs/{id}/progress.
type Progress struct {
	Percent *float64 `json:"percent,omitempty" minimum:"0" maximum:"100"`
	Note    *string  `json:"note,omitempty" example:"rendering page 12" doc:"A few words. 200 characters are kept"`
	Cursor  *string  `json:"cursor,omitempty" example:"page-12" doc:"Where the next attempt goes on if this one fails: it gets this as the header Jetbox-Cursor"`
}

// Failure is the body of POST /jobs/{id}/failure.
type Failure struct {
	Error string `json:"error" example:"the card was declined" doc:"Why: people see it, and the dead letter has it"`
	Final bool   `json:"final,omitempty" doc:"True: there is no other attempt, and the job becomes a dead letter at once"`
}

// Answered says what an answer did.
type Answered struct {
	ID    uuid.UUID `json:"id"`
	Ended bool      `json:"ended" doc:"False: the handler has not ended yet. The answer is kept, and counts when it has."`
}

// EndpointInput is what the endpoint sends that works on a job.
type EndpointInput struct {
	ID            uuid.UUID `path:"id" doc:"The job's ID, a UUID"`
	Authorization string    `header:"Authorization" doc:"Bearer and the value of the header that came with the message: Jetbox-Progress-Token, or Jetbox-Result-Token for an answer"`
	RawBody       []byte    `contentType:"application/json"`
}

type answerInput struct {
	EndpointInput
	Declined bool `header:"Jetbox-Declined" doc:"True: the job has ended, and the result is a no, such as a declined card. That is no failure"`
}

type answerOutput struct {
	Status int
	Body   Answered
}

// consumer returns for whom the endpoint works. Its token came in header.
func (a *API) consumer(ctx context.Context, in *EndpointInput, header string, consumerOf func(key []byte, token string, id uuid.UUID) (string, bool)) (string, error) {
	var key []byte
	if err := a.db.QueryRow(ctx, progress.KeySQL).Scan(&key); err != nil {
		return "", err
	}
	consumer, right := consumerOf(key, bearer(in.Authorization), in.ID)
	if !right {
		return "", problem(http.StatusUnauthorized, "unauthorized", "send Authorization: Bearer and the value of the header "+header+", which came with this message")
	}
	return consumer, nil
}

const progressSQL = `SELECT jetbox.progress($1, $2, NULL, $3, $4, '', $5)`

func (a *API) progress(ctx context.Context, in *EndpointInput) (*struct{}, error) {
	p, err := decode[Progress](in.RawBody)
	if err != nil {
		return nil, err
	}
	if p.Percent != nil && (*p.Percent < 0 || *p.Percent > 100) {
		return nil, badJSON("/percent", "is not 0 to 100")
	}
	consumer, err := a.consumer(ctx, in, "Jetbox-Progress-Token", progress.Consumer)
	if err != nil {
		return nil, err
	}
	var goesOn bool
	err = a.db.QueryRow(ctx, progressSQL, consumer, in.ID.String(), p.Percent, p.Note, p.Cursor).Scan(&goesOn)
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Code == "22023" {
		return nil, badJSON("/cursor", "has more than 4000 bytes, or a control character")
	}
	if err == nil && !goesOn {
		err = problem(http.StatusConflict, "job_has_ended", "the job is cancelled or done: stop working on it")
	}
	return nil, err
}

const (
	answerSQL       = `SELECT jetbox.answer($1, $3, $2)`
	declineSQL      = `SELECT jetbox.answer($1, jetbox.declined($3), $2)`
	answerFailedSQL = `SELECT jetbox.answer_failed($1, $3, $4, $2)`
)

func (a *API) answer(ctx context.Context, in *answerInput) (*answerOutput, error) {
	if err := checkJSON(in.RawBody); err != nil {
		return nil, err
	}
	if in.Declined {
		return a.settle(ctx, &in.EndpointInput, declineSQL, string(in.RawBody))
	}
	return a.settle(ctx, &in.EndpointInput, answerSQL, string(in.RawBody))
}

func (a *API) answerFailed(ctx context.Context, in *EndpointInput) (*answerOutput, error) {
	f, err := decode[Failure](in.RawBody)
	if err != nil {
		return nil, err
	}
	if f.Error == "" {
		return nil, badJSON("/error", "is empty: say why the job failed")
	}
	return a.settle(ctx, in, answerFailedSQL, f.Error, f.Final)
}

func (a *API) settle(ctx context.Context, in *EndpointInput, sql string, args ...any) (*answerOutput, error) {
	consumer, err := a.consumer(ctx, in, "Jetbox-Result-Token", progress.ResultConsumer)
	if err != nil {
		return nil, err
	}
	out := answerOutput{Status: http.StatusOK, Body: Answered{ID: in.ID}}
	err = a.db.QueryRow(ctx, sql, append([]any{in.ID, consumer}, args...)...).Scan(&out.Body.Ended)
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Code == "JB002" {
		err = problem(http.StatusConflict, "job_has_ended", e.Message+". This answer has changed nothing")
	} else if ok && e.Code == "22023" {
		err = problem(http.StatusUnprocessableEntity, "result_refused", e.Message)
	}
	if !out.Body.Ended {
		out.Status = http.StatusAccepted
	}
	return &out, err
}
