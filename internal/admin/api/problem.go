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
)

const problemType = "application/problem+json"

// Problem is an error as RFC 9457 has it. It never repeats what the client sent.
type Problem struct {
	Type   string   `json:"type" doc:"Always about:blank. Use code to identify the error"`
	Title  string   `json:"title"`
	Status int      `json:"status"`
	Code   string   `json:"code" doc:"A stable, machine-readable error code"`
	Detail string   `json:"detail,omitempty" doc:"What is wrong, and what to do"`
	Errors []Detail `json:"errors,omitempty"`
	State  string   `json:"state,omitempty"` // of a job whose state is the problem
}

// DatabaseUnavailable is the code of a request that Postgres did not answer.
const DatabaseUnavailable = "database_unavailable"

// Detail is one place of a request that is wrong.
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

// GetStatus is the status of the answer.
func (p *Problem) GetStatus() int { return p.Status }

// ContentType is that of the answer.
func (p *Problem) ContentType(string) string { return problemType }

// GetHeaders are those that clients need to go on.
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
	_ = json.NewEncoder(w).Encode(p) // the client has gone: nobody is left to tell
}

// write answers a request that no operation gets to see.
func write(c huma.Context, p *Problem) {
	_, w := humago.Unwrap(c)
	p.write(w)
}

// asProblem rewrites huma's own errors, which repeat the values they refuse.
func asProblem(_ huma.Context, _ string, v any) (any, error) {
	e, ok := v.(*huma.ErrorModel)
	if !ok {
		return v, nil
	}
	switch e.Status {
	case http.StatusBadRequest:
		if e.Detail == "request body is required" { // its only words that repeat nothing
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

// fail turns an error into what a client may know. The log gets the rest, but neither a row's values nor a payload.
func (a *API) fail(ctx context.Context, err error) *Problem {
	if p, ok := errors.AsType[*Problem](err); ok {
		return p
	}
	if p := filterProblem(err); p != nil {
		return p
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
		"the database request failed or timed out: retry the request, with the same Idempotency-Key if it has one")
}

// refusal names the rule of the tables that a job breaks. Postgres' own message could repeat the value.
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
