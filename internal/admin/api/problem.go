package api

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"maps"
	"net/http"
	"strings"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/jetboxhq/jetbox/internal/admin/message"
	"github.com/jetboxhq/jetbox/internal/tables/jobfilter"
)

const problemType = "application/problem+json"

// Problem is an error response in the format of RFC 9457. It never echoes values that the client sent.
type Problem struct {
	Type   string   `json:"type" doc:"Always about:blank. Use code to identify the error"`
	Title  string   `json:"title"`
	Status int      `json:"status"`
	Code   string   `json:"code" doc:"A stable, machine-readable error code"`
	Detail string   `json:"detail,omitempty" doc:"What is wrong, and what to do"`
	Errors []Detail `json:"errors,omitempty"`
	State  string   `json:"state,omitempty"` // the job's state, if that state is the reason for the error
}

// DatabaseUnavailable is the error code for a request that failed because Postgres was unavailable.
const DatabaseUnavailable = "database_unavailable"

// Detail describes one invalid field or parameter of a request.
type Detail struct {
	Pointer string `json:"pointer" doc:"A JSON pointer into the body, or the name of a parameter"`
	Detail  string `json:"detail"`
}

func problem(status int, code, detail string) *Problem {
	return &Problem{Type: "about:blank", Title: http.StatusText(status), Status: status, Code: code, Detail: detail}
}

func (p *Problem) at(pointer, detail string) *Problem {
	p.Errors = append(p.Errors, Detail{pointer, detail})
	return p
}

func (p *Problem) Error() string { return p.Code + ": " + p.Detail }

// GetStatus returns the HTTP status code of the response.
func (p *Problem) GetStatus() int { return p.Status }

// ContentType returns the content type of the response.
func (p *Problem) ContentType(string) string { return problemType }

// GetHeaders returns the response headers that tell a client how to authenticate or when to retry.
func (p *Problem) GetHeaders() http.Header {
	switch p.Status {
	case http.StatusUnauthorized:
		return http.Header{"Www-Authenticate": {"Bearer"}}
	case http.StatusServiceUnavailable, http.StatusTooManyRequests:
		return http.Header{"Retry-After": {"1"}}
	}
	return nil
}

func (p *Problem) write(w http.ResponseWriter) {
	maps.Copy(w.Header(), p.GetHeaders())
	w.Header().Set("Content-Type", problemType)
	w.WriteHeader(p.Status)
	_ = json.NewEncoder(w).Encode(p) // a write fails only if the client has disconnected
}

// write sends p as the response to a request that is rejected before it reaches an operation.
func write(c huma.Context, p *Problem) {
	_, w := humago.Unwrap(c)
	p.write(w)
}

// asProblem converts huma's own errors to Problems, because huma's messages echo the rejected values.
func asProblem(_ huma.Context, _ string, v any) (any, error) {
	e, ok := v.(*huma.ErrorModel)
	if !ok {
		return v, nil
	}
	switch e.Status {
	case http.StatusBadRequest:
		if e.Detail == "request body is required" { // huma's other messages for status 400 echo the input
			return errNoBody, nil
		}
	case http.StatusRequestEntityTooLarge:
		return errTooLarge, nil
	case http.StatusRequestTimeout:
		return errTooSlow, nil
	case http.StatusInternalServerError:
		return errCutOff, nil
	}
	p := problem(e.Status, "invalid_request", "")
	for _, d := range e.Errors {
		p = p.at(d.Location, d.Message)
	}
	return p, nil
}

// fail converts err to a Problem that is safe to show to the client. Internal details go to the log instead, without row
// values or payloads.
func (a *API) fail(ctx context.Context, err error) *Problem {
	if p, ok := errors.AsType[*Problem](err); ok {
		return p
	}
	switch {
	case errors.Is(err, jobfilter.ErrInvalid):
		return problem(http.StatusUnprocessableEntity, "invalid_request", err.Error())
	case errors.Is(err, message.ErrPayloadsForbidden):
		return problem(http.StatusForbidden, "forbidden", err.Error())
	}
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		if p := refusal(e); p != nil {
			return p
		}
		err = errors.New(e.Code + " " + e.ConstraintName + " " + e.Message)
	}
	if !errors.Is(err, context.Canceled) {
		a.log.LogAttrs(ctx, slog.LevelError, "request failed", slog.Any("error", err))
	}
	return problem(http.StatusServiceUnavailable, DatabaseUnavailable,
		"the database request failed or timed out, but may have taken effect: retry the request, with the same Idempotency-Key if it has one")
}

// refusal returns a Problem that names the table constraint that a job violates. It does not use the message from
// Postgres, which could contain the rejected value.
func refusal(e *pgconn.PgError) *Problem {
	switch e.Code {
	case "22021", "22P05":
		return problem(http.StatusUnprocessableEntity, "invalid_request", "a string contains a zero byte or invalid UTF-8, which Postgres cannot store")
	case "23514":
		rule := strings.ReplaceAll(e.ConstraintName, "_", " ")
		p := problem(http.StatusUnprocessableEntity, "job_refused", rule)
		for _, field := range []string{"subject", "key", "headers", "payload", "run_at", "unique_key", "wait", "longest_wait"} {
			if strings.HasPrefix(e.ConstraintName, field+"_") {
				return p.at("/"+field, rule)
			}
		}
		return p
	}
	return nil
}
