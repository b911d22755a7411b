package differential

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/wait"
)

// outcome is how a call of a handler ended. It is empty while the call is running.
type outcome string

const (
	succeeded   outcome = "succeeded"
	declined    outcome = "declined"
	failed      outcome = "failed"
	postponed   outcome = "postponed" // failed, with a long Retry-After
	rejected    outcome = "rejected"  // failed permanently
	busy        outcome = "busy"
	snoozed     outcome = "snoozed"
	interrupted outcome = "interrupted" // the caller did not wait for the response
)

var (
	statusCodes = map[outcome]int{succeeded: 200, declined: 402, failed: 500, postponed: 500, rejected: 400, busy: 429, snoozed: 202}
	retryAfter  = map[outcome]time.Duration{postponed: 5 * time.Minute, busy: 15 * time.Second, snoozed: 15 * time.Second}
)

// explanation is the body of every response that reports a failure.
const explanation = "the warehouse is closed"

// call is one run of a handler, as the handler observed it.
type call struct {
	id, subject, key string
	name             string // from the payload
	process          string // empty for a SQL handler
	attempt          int
	cursor           string
	corrected        bool // from the payload
	hasTenant        bool
	began, ended     time.Time
	outcome          outcome
	terminated       bool // the command received SIGTERM
	concurrent       int  // how many calls of the subject were running, including this one

	// A transactional Go handler counts the successful calls of its subject that another connection sees as uncommitted.
	uncommitted, uncommittedWithKey int
}

// endpoint is the service that HTTP handlers and commands call. It records every call.
type endpoint struct {
	db      *pgxpool.Pool
	hurried chan struct{} // once closed, calls return without delay

	mu      sync.Mutex
	calls   []*call
	trouble map[[2]string]outcome // replaces the outcome for a subject and a key; an empty key means all keys
}

func (e *endpoint) routes() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("POST /{process}/{kind}/{behavior}/{duration}", e.serve)
	mux.HandleFunc("POST /terminated", func(_ http.ResponseWriter, r *http.Request) {
		e.mu.Lock()
		defer e.mu.Unlock()
		for _, c := range e.calls {
			c.terminated = c.terminated || c.id == r.Header.Get("Jetbox-Message-Id") && c.process == r.URL.RawQuery
		}
	})
	return mux
}

func (e *endpoint) serve(w http.ResponseWriter, r *http.Request) {
	var payload struct {
		Name      string
		Corrected bool
	}
	if json.NewDecoder(r.Body).Decode(&payload) != nil {
		return // the caller was killed before it had sent the whole request
	}
	attempt, err := strconv.Atoi(r.Header.Get("Jetbox-Attempt"))
	duration, err2 := time.ParseDuration(r.PathValue("duration"))
	if err != nil || err2 != nil {
		http.Error(w, fmt.Sprint("malformed call: ", err, err2), http.StatusBadRequest)
		return
	}
	c := &call{
		id: r.Header.Get("Jetbox-Message-Id"), subject: r.Header.Get("Jetbox-Subject"), key: r.Header.Get("Jetbox-Key"),
		name: payload.Name, corrected: payload.Corrected, process: r.PathValue("process"), attempt: attempt, cursor: r.Header.Get("Jetbox-Cursor"),
	}
	result := e.begin(c)
	if behavior(r.PathValue("behavior")) == undecodable {
		result = failed
	} else if result == "" {
		result = e.perform(r, behavior(r.PathValue("behavior")), c)
	} else if r.PathValue("kind") == string(viaCommand) && result != rejected {
		result = failed // a command cannot be busy, snooze, or choose its retry delay
	}
	if behavior(r.PathValue("behavior")) == answers && result == declined {
		duration = 0 // see commitAfterReplying
	}
	timer := time.NewTimer(duration)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-e.hurried:
		wait.Sleep(r.Context(), 10*time.Millisecond)
	case <-r.Context().Done():
	}
	if r.Context().Err() != nil {
		result = interrupted
	}
	e.mu.Lock()
	c.ended, c.outcome = time.Now(), result
	e.mu.Unlock()
	respond(w, result, payload.Name)
}

// begin records the start of a call. It returns the outcome that setTrouble has injected for the call, or "".
func (e *endpoint) begin(c *call) outcome {
	e.mu.Lock()
	defer e.mu.Unlock()
	c.began = time.Now()
	e.calls = append(e.calls, c)
	for _, other := range e.calls {
		if other.subject == c.subject && other.outcome == "" {
			c.concurrent++
		}
	}
	if result := e.trouble[[2]string{c.subject, c.key}]; result != "" {
		return result
	}
	return e.trouble[[2]string{c.subject, ""}]
}

// perform does the work of a call, and returns its outcome.
func (e *endpoint) perform(r *http.Request, b behavior, c *call) outcome {
	switch {
	case b == fails, b == failsFirstJob && strings.HasSuffix(c.name, "/001"), (b == flaky || b == savesCursor) && c.attempt <= 2:
		return failed
	case b == declines:
		return declined
	case b == answers && c.attempt == 1 && strings.HasSuffix(c.name, "/001"):
		// The answer arrives while the job is waiting for its retry. It is refused if the job has ended in the meantime.
		time.AfterFunc(time.Second, func() { _, _ = e.db.Exec(context.WithoutCancel(r.Context()), answerSQL, c.id) })
		return postponed
	case b == answers && strings.HasSuffix(c.name, "/002"):
		return e.commitAfterReplying(context.WithoutCancel(r.Context()), c)
	case b == answers || b == claims:
		// An error means that jetbox has refused the statement, or that the job has ended. The table app.answer records the committed
		// answers.
		_, err := e.db.Exec(r.Context(), map[behavior]string{answers: answerSQL, claims: claimSQL}[b], c.id)
		if err != nil || b == answers && c.attempt == 1 {
			return rejected // the reply must not matter once the answer is committed
		}
	}
	return succeeded
}

// commitAfterReplying answers a job in a transaction that commits only after a reply that contradicts the answer.
func (e *endpoint) commitAfterReplying(ctx context.Context, c *call) outcome {
	tx, err := e.db.Begin(ctx)
	if err != nil {
		return rejected
	}
	_, err = tx.Exec(ctx, answerSQL, c.id)
	time.AfterFunc(300*time.Millisecond, func() { _ = tx.Commit(ctx) }) // the table app.answer shows whether this has succeeded
	if err != nil {
		return rejected
	}
	return declined
}

func respond(w http.ResponseWriter, result outcome, name string) {
	if result == interrupted {
		return
	}
	body := explanation
	if result == succeeded || result == declined {
		body = fmt.Sprintf(`{"name": %q}`, name)
		w.Header().Set("Content-Type", "application/json")
	}
	if result == declined {
		w.Header().Set("Jetbox-Declined", "true")
	}
	if delay := retryAfter[result]; result == snoozed {
		w.Header().Set("Jetbox-Snooze", fmt.Sprint(delay.Seconds()))
	} else if delay > 0 {
		w.Header().Set("Retry-After", fmt.Sprint(delay.Seconds()))
	}
	w.WriteHeader(statusCodes[result])
	_, _ = w.Write([]byte(body)) // the caller may have been killed
}

// setTrouble makes the calls for a subject and a key end with the given outcome. An empty outcome removes the injected failure.
func (e *endpoint) setTrouble(subject, key string, result outcome) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.trouble[[2]string{subject, key}] = result
}

// recover removes all injected failures and delays. It may be called only once.
func (e *endpoint) recover() {
	e.mu.Lock()
	defer e.mu.Unlock()
	clear(e.trouble)
	close(e.hurried)
}

// recorded returns the calls in the order in which they began.
func (e *endpoint) recorded() []call {
	e.mu.Lock()
	defer e.mu.Unlock()
	calls := make([]call, 0, len(e.calls))
	for _, c := range e.calls {
		calls = append(calls, *c)
	}
	return calls
}
