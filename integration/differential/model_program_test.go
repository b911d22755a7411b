package differential

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/embedded"
	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/outbox"
)

// goProgram is the first argument with which the test binary runs as an application that embeds jetbox. It takes the place of
// jetbox up, and has a Go handler for each HTTP handler and each command.
const goProgram = "go"

// goHandler is the description of a handler that the test passes to the program.
type goHandler struct {
	Subject, Function, URL, Queue string
	Later, Steps, Cursor          bool
}

// programArguments returns the arguments for a program with the current handlers.
func (in *installation) programArguments(process, dir string) ([]string, error) {
	var handlers []goHandler
	for _, h := range in.config.handlers {
		g := goHandler{Subject: fullSubject(h.subject), Queue: h.queue, Later: h.later, Steps: h.settings != "", Cursor: h.does == savesCursor}
		if g.URL = "http://" + in.endpointAddress + h.path(process); h.via == viaSQL {
			g.Function = sqlFunctions[cmp.Or(h.does, succeeds)]
		}
		handlers = append(handlers, g)
	}
	text, err := json.Marshal(handlers)
	return []string{goProgram, dir, string(text)}, err
}

func runProgram(dir, description string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	var described []goHandler
	if err := json.Unmarshal([]byte(description), &described); err != nil {
		return err
	}
	db, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		return err
	}
	defer db.Close()
	cfg := embedded.Config{
		Dir: dir, NATSURL: os.Getenv("NATS_URL"),
		Relay: outbox.RelayConfig{Lease: 2 * time.Second, ConfirmGrace: time.Second, FallbackPoll: 2 * time.Second},
		Worker: inbox.WorkerConfig{
			Concurrency: 4, AckWait: 5 * time.Second, RetryDelay: 100 * time.Millisecond,
			Calls: capacity, MaxAttempts: maxAttempts, DrainTimeout: drainTimeout, Queues: map[string]inbox.Queue{},
		},
	}
	var handlers []inbox.Handler
	for _, g := range described {
		if handlers = append(handlers, g.build()); g.Queue != "" {
			cfg.Worker.Queues[g.Queue] = inbox.Queue{}
		}
	}
	fmt.Println(`{"http_addr":"none"}`) // the test waits for this line
	return embedded.Run(ctx, db, cfg, handlers...)
}

func (g goHandler) build() inbox.Handler {
	h := inbox.Handle(g.Subject, g.call)
	if g.Function != "" {
		h = inbox.SQLFunction(g.Subject, g.Function)
	}
	if g.Steps {
		h = h.Then(thenSubject).OnDeclined(onDeclinedSubject).OnDead(onDeadSubject)
	}
	if g.Later {
		h = h.Limit(inbox.Limits{AnswerWithin: time.Hour})
	}
	if g.Queue != "" {
		h = h.InQueue(g.Queue)
	}
	return h
}

// call passes a job on to the endpoint, and translates the response.
func (g goHandler) call(ctx context.Context, m inbox.Message[json.RawMessage]) (json.RawMessage, error) {
	if g.Cursor {
		inbox.KeepCursor(ctx, fmt.Sprint("after-", m.Attempt))
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, g.URL, bytes.NewReader(m.Payload))
	if err != nil {
		return nil, err
	}
	request.Header = http.Header{
		"Jetbox-Message-Id": {m.ID.String()}, "Jetbox-Subject": {m.Subject}, "Jetbox-Key": {m.Key},
		"Jetbox-Attempt": {fmt.Sprint(m.Attempt)}, "Jetbox-Cursor": {m.Cursor},
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	switch failure := errors.New(string(body)); {
	case err != nil || response.StatusCode == statusCodes[succeeded]:
		return body, err
	case response.StatusCode == statusCodes[declined]:
		return inbox.Declined(ctx, json.RawMessage(body))
	case response.StatusCode == statusCodes[rejected]:
		return nil, inbox.Permanent(failure)
	case response.StatusCode == statusCodes[busy]:
		return nil, inbox.Busy(retryAfter[busy], failure)
	case response.Header.Get("Retry-After") != "":
		return nil, inbox.RetryAfter(retryAfter[postponed], failure)
	default:
		return nil, failure
	}
}
