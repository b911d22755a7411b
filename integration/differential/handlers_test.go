package differential

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/internal/wait"
)

// applicationSQL creates the application's tables and SQL handlers. Message IDs differ between the installations, so every
// payload has a name, which app.sent maps to the ID. app.effect has no unique constraint, which would hide duplicates.
const applicationSQL = `
CREATE SCHEMA app;
CREATE TABLE app.sent (id uuid PRIMARY KEY, name text NOT NULL UNIQUE, want text NOT NULL);
CREATE TABLE app.effect (seq bigserial, subject text NOT NULL, key text, name text NOT NULL, detail text NOT NULL);

CREATE FUNCTION app.handle(m jetbox.message) RETURNS json LANGUAGE sql AS $$
	INSERT INTO app.effect (subject, key, name, detail)
	VALUES (m.subject, m.key, coalesce(m.payload->>'name', m.payload#>>'{payload,name}'), -- on_dead wraps the payload
		concat(md5(m.payload->>'padding'), (m.payload->'batch')::jsonb - 'id'))
	RETURNING json_build_object('name', name)
$$;

CREATE FUNCTION app.flaky(m jetbox.message) RETURNS json LANGUAGE plpgsql AS $$
DECLARE
	result CONSTANT json := app.handle(m); -- if the attempt fails, the effect of this call must be rolled back
BEGIN
	IF m.attempt <= 2 THEN
		RAISE EXCEPTION 'the first two attempts fail';
	END IF;
	RETURN result;
END $$;

CREATE FUNCTION app.fail(m jetbox.message) RETURNS json LANGUAGE plpgsql AS $$
BEGIN
	RAISE EXCEPTION 'every attempt fails';
END $$;

CREATE FUNCTION app.fail_first(m jetbox.message) RETURNS json LANGUAGE sql AS $$
	SELECT CASE WHEN m.payload->>'name' LIKE '%/001' THEN app.fail(m) ELSE app.handle(m) END
$$;

CREATE FUNCTION app.decline(m jetbox.message) RETURNS json LANGUAGE sql AS $$ SELECT jetbox.declined(app.handle(m)) $$`

// callLog is the file in which the command and the endpoint record their calls, one per line: subject, key and payload.
const callLog = "calls.txt"

const (
	// Commands and requests run long enough that some are in flight when the broker is lost. They run for less than a
	// second, so that the worker does not list them in jetbox.running, as it does with longer calls.
	commandDuration = 400 * time.Millisecond
	requestDuration = 800 * time.Millisecond
	// slowRequestDuration is long enough for the worker to list the call in jetbox.running.
	slowRequestDuration = 4 * time.Second
)

// commandHandler returns the YAML for a command that records its call and returns its payload.
func commandHandler(log string) string {
	return fmt.Sprintf(`[sh, -c, 'p=$(cat); echo "$JETBOX_SUBJECT ${JETBOX_KEY:--} $p" >>"$0"; sleep %g; echo "$p"', %q]`, commandDuration.Seconds(), log)
}

// endpoint is the service that HTTP handlers call. The path selects its behavior.
type endpoint struct {
	log string

	mu      sync.Mutex
	running map[string]int  // calls in flight, by subject
	broken  map[string]bool // the subjects for which the endpoint is currently broken
}

// concurrencyLimit is the concurrency limit (at_once) of the subject whose handler calls /limited.
const concurrencyLimit = 2

func (e *endpoint) routes(t *testing.T) http.Handler {
	mux := http.NewServeMux()
	handle := func(path string, status func(http.Header, call) int) {
		mux.HandleFunc("POST "+path, func(w http.ResponseWriter, r *http.Request) {
			c, err := e.begin(r)
			if errors.Is(err, errIncomplete) {
				return
			} else if err != nil {
				t.Error(err)
			}
			duration := requestDuration
			if path == "/slow" {
				duration = slowRequestDuration
			}
			wait.Sleep(r.Context(), duration)
			e.end(c)
			w.WriteHeader(status(w.Header(), c))
			_, _ = w.Write(c.payload) // the caller may have been killed
		})
	}
	handle("/ok", func(http.Header, call) int { return http.StatusOK })
	handle("/slow", func(http.Header, call) int { return http.StatusOK })
	handle("/limited", func(http.Header, call) int { return http.StatusOK })
	handle("/flaky", func(_ http.Header, c call) int { return failIf(c.attempt <= 2, http.StatusInternalServerError) })
	handle("/rejects-while-broken", func(_ http.Header, c call) int { return failIf(c.broken, http.StatusBadRequest) })
	handle("/postpones-while-broken", func(h http.Header, c call) int {
		h.Set("Retry-After", "300")
		return failIf(c.broken, http.StatusInternalServerError)
	})
	return mux
}

func failIf(fails bool, status int) int {
	if fails {
		return status
	}
	return http.StatusOK
}

// call is one request to the endpoint.
type call struct {
	subject string
	attempt int
	payload json.RawMessage
	broken  bool // whether the endpoint was broken for the subject when the call began
}

var errIncomplete = errors.New("the caller was killed before it had sent the whole request")

// begin records a call in the call log. A call that exceeds the concurrency limit is recorded with an additional line, which
// makes the comparison fail.
func (e *endpoint) begin(r *http.Request) (call, error) {
	c := call{subject: r.Header.Get("Jetbox-Subject")}
	if json.NewDecoder(r.Body).Decode(&c.payload) != nil {
		return c, errIncomplete
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.running[c.subject]++
	c.broken = e.broken[c.subject]
	var err error
	if c.attempt, err = strconv.Atoi(r.Header.Get("Jetbox-Attempt")); err != nil {
		return c, err
	}
	lines := fmt.Sprintf("%s - %s\n", c.subject, c.payload)
	if r.URL.Path == "/limited" && e.running[c.subject] > concurrencyLimit {
		lines += fmt.Sprintf("%s - %s\n", overLimit, c.payload)
	}
	file, err := os.OpenFile(e.log, os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		return c, err
	}
	_, err = file.WriteString(lines)
	return c, errors.Join(err, file.Close())
}

// overLimit marks a line of the call log that reports a call beyond the concurrency limit. It takes the place of the
// subject in that line.
const overLimit = "over-the-concurrency-limit"

func (e *endpoint) end(c call) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.running[c.subject]--
}

func (e *endpoint) setBroken(subject string, broken bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.broken[subject] = broken
}
