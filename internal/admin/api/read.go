package api

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"
	"github.com/google/uuid"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/admin/message"
	"github.com/jetboxhq/jetbox/internal/admin/operator"
	"github.com/jetboxhq/jetbox/internal/admin/typed"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/wait"
)

const (
	maxWait      = 55 * time.Second       // the longest wait for a job; many proxies close a request after an idle minute
	factsFor     = 300 * time.Millisecond // the timeout for finding out what a job is waiting for, which is optional
	followEvery  = 2 * time.Second        // the polling interval of an event stream; a finished job is reported immediately
	followFor    = 10 * time.Minute       // the lifetime of an event stream, after which the client reconnects
	minPause     = 20 * time.Millisecond  // the watcher's shortest polling interval
	maxPause     = time.Second
	maxSchedules = 1000 // the maximum number of schedules in a response, in alphabetical order
)

type getInput struct {
	ID     uuid.UUID `path:"id" doc:"The job's ID, a UUID"`
	Wait   string    `query:"wait" doc:"Waits up to this long for the job to finish before responding, for example 30s. The maximum is 55s."`
	Prefer string    `header:"Prefer" doc:"An alternative to the wait parameter, in seconds, for example wait=30."`
	// Related messages are returned only on request, because finding them requires a search that would slow down polling
	// clients.
	Related bool `query:"related" doc:"Also returns the job or event that created this job, the other jobs of that event, and the jobs that this job created"`
}

type getOutput struct {
	Applied string `header:"Preference-Applied"`
	Body    message.Status
}

func (a *API) get(ctx context.Context, in *getInput) (*getOutput, error) {
	out := &getOutput{}
	wait, err := parseWait(in.Wait)
	if err != nil {
		return nil, err
	}
	if preferred := preferredWait(in.Prefer); wait == 0 && preferred > 0 {
		wait, out.Applied = preferred, fmt.Sprintf("wait=%d", int(preferred.Seconds()))
	}
	if out.Body, err = a.statusAfter(ctx, in.ID, wait); err != nil || !in.Related {
		return out, err
	}
	work, cancel := withTimeout(ctx)
	defer cancel()
	out.Body.Kin, err = message.ReadKin(work, a.db, out.Body.ID)
	return out, err
}

// parseWait reads "30s" or "30".
func parseWait(text string) (time.Duration, error) {
	if text == "" {
		return 0, nil
	}
	if _, err := strconv.Atoi(text); err == nil {
		text += "s"
	}
	d, err := typed.Duration(text)
	if err != nil || d < 0 {
		const rule = "must be a duration such as 30s"
		return 0, problem(http.StatusBadRequest, "invalid_request", "the wait parameter "+rule).at("wait", rule)
	}
	return min(d, maxWait), nil
}

// preferredWait returns the wait preference of a Prefer header. It ignores malformed preferences, as RFC 7240 requires.
func preferredWait(prefer string) time.Duration {
	for p := range strings.SplitSeq(prefer, ",") {
		if seconds, ok := strings.CutPrefix(strings.TrimSpace(p), "wait="); ok {
			if d, err := parseWait(seconds); err == nil {
				return d
			}
		}
	}
	return 0
}

// statusAfter waits until the job has finished or the duration wait has elapsed, and returns the job's status.
func (a *API) statusAfter(ctx context.Context, id uuid.UUID, wait time.Duration) (message.Status, error) {
	s, err := a.status(ctx, id)
	if err != nil || s.Ended() || wait == 0 {
		return s, err
	}
	waiting, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	a.watcher.wait(waiting, s.ID)
	return a.status(ctx, id)
}

var errUnknown = problem(http.StatusNotFound, "not_found",
	"no job has this ID, or the job is so old that its records have been deleted")

// status returns a job's status, including what the job is waiting for. It returns errUnknown if there is no such job.
func (a *API) status(ctx context.Context, id uuid.UUID) (message.Status, error) {
	var s message.Status
	err := a.reads.do(ctx, func(ctx context.Context) (err error) {
		if s, err = message.ReadStatus(ctx, a.db, id); err == nil {
			s, err = a.visible(ctx, s)
		}
		return err
	})
	if err == nil && s.Status == message.Unknown {
		err = errUnknown
	}
	if err != nil || a.cfg.Facts == nil || s.Ended() || s.Running != nil || !visitor(ctx).May(ScopeRead) {
		return s, err
	}
	brief, cancel := context.WithTimeout(ctx, factsFor)
	defer cancel()
	if f, err := a.cfg.Facts.Facts(brief); err == nil {
		s.Next = new(s.Await(f))
	}
	return s, nil
}

type followInput struct {
	ID   uuid.UUID `path:"id" doc:"The job's ID, a UUID"`
	Last string    `header:"Last-Event-ID" doc:"The ID of the last event that the client received. EventSource sends it automatically"`
}

// follow streams a job's status: immediately, after each change, and finally when the job finishes. An EventSource reconnects until
// it gets a 204, so follow responds with 204 if the client already has the final status.
func (a *API) follow(ctx context.Context, in *followInput) (*huma.StreamResponse, error) {
	s, err := a.status(ctx, in.ID)
	if err != nil {
		return nil, err
	}
	return &huma.StreamResponse{Body: func(c huma.Context) {
		if s.Ended() && in.Last == s.Status {
			c.SetStatus(http.StatusNoContent)
			return
		}
		_, w := humago.Unwrap(c)
		w.Header().Set("Content-Type", "text/event-stream")
		w.Header().Set("Cache-Control", "no-store, no-transform") // a compressing proxy would buffer the events
		w.Header().Set("X-Accel-Buffering", "no")                 // nginx buffers responses by default
		if c.Method() == http.MethodHead {
			return
		}
		a.stream(c.Context(), w, in.ID, s)
	}}, nil
}

func (a *API) stream(ctx context.Context, w http.ResponseWriter, id uuid.UUID, s message.Status) {
	ctx, cancel := context.WithTimeout(ctx, followFor)
	defer cancel()
	out := http.NewResponseController(w)
	last := ""
	for {
		text, err := json.Marshal(s)
		if err != nil {
			return // cannot happen, because Postgres has validated the result
		}
		event := ": still " + s.Status + "\n\n" // an SSE comment, which keeps proxies from closing the connection
		if now := string(text); now != last {
			event, last = fmt.Sprintf("id: %s\nevent: status\ndata: %s\n\n", s.Status, text), now
		}
		_ = out.SetWriteDeadline(time.Now().Add(10 * time.Second)) // not every ResponseWriter supports deadlines
		if _, err := w.Write([]byte(event)); err != nil || out.Flush() != nil || s.Ended() || a.watcher.running.Err() != nil {
			return
		}
		next := time.Now().Add(followEvery)
		if s, err = a.statusAfter(ctx, id, followEvery); err != nil {
			return // the client reconnects and then gets the error
		}
		if !s.Ended() {
			// Sleep to avoid a busy loop. If a job was cancelled and then enqueued again, the watcher keeps reporting it as
			// finished.
			wait.Sleep(a.watcher.running, time.Until(next))
		}
	}
}

type rulesOutput struct {
	Body struct {
		Subjects  []holdups.SubjectStatus `json:"subjects" doc:"The ordering rules and limits of each subject, and the number of jobs waiting for their turn"`
		Schedules []operator.Repeating    `json:"schedules" doc:"The cron schedules, with their last and next runs"`
	}
}

func (a *API) getRules(ctx context.Context, _ *struct{}) (*rulesOutput, error) {
	out := &rulesOutput{}
	return out, a.db.AcquireFunc(ctx, func(c *pgxpool.Conn) (err error) {
		if out.Body.Subjects, err = holdups.ReadSubjects(ctx, c.Conn()); err != nil {
			return err
		}
		out.Body.Schedules, err = operator.ListRepeating(ctx, c.Conn(), "", maxSchedules)
		return err
	})
}

// watcher polls for finished jobs on behalf of all waiting clients, with a single query per round.
type watcher struct {
	db  database.DB
	log *slog.Logger

	mu      sync.Mutex
	waiters map[chan struct{}]uuid.UUID // each channel is closed when its job finishes
	arrived chan struct{}               // signals that a client has started to wait
	running context.Context             // done when the API stops, which releases all waiting clients
	stop    context.CancelFunc
}

// wait returns when the job has ended, ctx is done or the API stops.
func (w *watcher) wait(ctx context.Context, id uuid.UUID) {
	ended := make(chan struct{})
	w.mu.Lock()
	w.waiters[ended] = id
	w.mu.Unlock()
	wait.Signal(w.arrived)
	select {
	case <-ended:
		return
	case <-w.running.Done():
	case <-ctx.Done():
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.waiters, ended)
}

// jobs returns the ID of the job that each client is waiting for.
func (w *watcher) jobs() []uuid.UUID {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Collect(maps.Values(w.waiters))
}

// run polls while any client is waiting. Between polls it sleeps four times as long as the query took, up to maxPause.
func (w *watcher) run(ctx context.Context) error {
	defer w.stop()
	away := false
	for {
		ids := w.jobs()
		if len(ids) == 0 {
			select {
			case <-ctx.Done():
				return nil
			case <-w.arrived:
				continue
			}
		}
		start := time.Now()
		err := w.ask(ctx, ids)
		if err != nil && !away && ctx.Err() == nil {
			w.log.LogAttrs(ctx, slog.LevelWarn, "checking for finished jobs failed and will be retried", slog.Any("error", err))
		}
		away = err != nil
		pause := min(max(minPause, 4*time.Since(start)), maxPause)
		if away {
			pause = maxPause
		}
		if !wait.Sleep(ctx, pause) {
			return nil
		}
	}
}

func (w *watcher) ask(ctx context.Context, ids []uuid.UUID) error {
	ctx, cancel := withTimeout(ctx)
	defer cancel()
	ended, err := message.Ended(ctx, w.db, ids)
	w.mu.Lock()
	defer w.mu.Unlock()
	for waiter, id := range w.waiters {
		if ended[id] {
			close(waiter)
			delete(w.waiters, waiter)
		}
	}
	return err
}
