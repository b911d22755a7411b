package api

import (
	"context"
	"errors"
	"net/http"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/jetboxhq/jetbox/internal/job/progress"
)

// This file implements the API operations that an HTTP handler's endpoint calls to report on the job that it is processing.
// These operations are authorized by a token that was delivered with the message, not by an API token.

// Progress is the body of POST /jobs/{id}/progress.
type Progress struct {
	Percent *float64 `json:"percent,omitempty" minimum:"0" maximum:"100"`
	Note    *string  `json:"note,omitempty" example:"rendering page 12" doc:"A short description of the current step. It is truncated to 200 characters"`
	Cursor  *string  `json:"cursor,omitempty" example:"page-12" doc:"A checkpoint. If this attempt fails, the next attempt receives it in the Jetbox-Cursor header"`
}

// Failure is the body of POST /jobs/{id}/failure.
type Failure struct {
	Error string `json:"error" example:"the card was declined" doc:"Why the job failed. It is shown to operators and stored in the dead letter"`
	Final bool   `json:"final,omitempty" doc:"If true, the job is not retried and becomes a dead letter immediately"`
}

// Answered is the response to POST /jobs/{id}/result and POST /jobs/{id}/failure.
type Answered struct {
	ID    uuid.UUID `json:"id"`
	Ended bool      `json:"ended" doc:"False if the handler has not returned yet. The answer is then stored, and takes effect when the handler returns."`
}

// EndpointInput is a request from the HTTP endpoint that is processing a job.
type EndpointInput struct {
	ID            uuid.UUID `path:"id" doc:"The job's ID, a UUID"`
	Authorization string    `header:"Authorization" doc:"The word Bearer, followed by the token that was delivered with the job: Jetbox-Progress-Token for progress, or Jetbox-Result-Token for a result or failure"`
	RawBody       []byte    `contentType:"application/json"`
}

type answerInput struct {
	EndpointInput
	Declined bool `header:"Jetbox-Declined" doc:"If true, the job finished with a negative result, such as a declined card. This does not count as a failure"`
}

type answerOutput struct {
	Status int
	Body   Answered
}

// consumer verifies the request's token and returns the consumer that it was issued for. The header argument names the header that
// delivered the token, for the error message.
func (a *API) consumer(ctx context.Context, in *EndpointInput, header string, consumerOf func(key []byte, token string, id uuid.UUID) (string, bool)) (string, error) {
	var key []byte
	if err := a.db.QueryRow(ctx, progress.KeySQL).Scan(&key); err != nil {
		return "", err
	}
	consumer, right := consumerOf(key, bearer(in.Authorization), in.ID)
	if !right {
		return "", problem(http.StatusUnauthorized, "unauthorized", "the token is missing or invalid: send \"Authorization: Bearer\" with the value of the "+header+" header that was delivered with this job")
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
		return nil, badJSON("/percent", "must be between 0 and 100")
	}
	consumer, err := a.consumer(ctx, in, "Jetbox-Progress-Token", progress.Consumer)
	if err != nil {
		return nil, err
	}
	var goesOn bool
	err = a.db.QueryRow(ctx, progressSQL, consumer, in.ID.String(), p.Percent, p.Note, p.Cursor).Scan(&goesOn)
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Code == "22023" {
		return nil, badJSON("/cursor", "must be at most 4000 bytes long and contain no control characters")
	}
	if err == nil && !goesOn {
		err = problem(http.StatusConflict, "job_has_ended", "the job was cancelled or has already finished: stop processing it")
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
		return nil, badJSON("/error", "must not be empty: describe why the job failed")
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
		err = problem(http.StatusConflict, "job_has_ended", e.Message+". This answer was ignored")
	} else if ok && e.Code == "22023" {
		err = problem(http.StatusUnprocessableEntity, "result_refused", e.Message)
	}
	if !out.Body.Ended {
		out.Status = http.StatusAccepted
	}
	return &out, err
}
