package handlers

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/job/capacity"
	"github.com/jetboxhq/jetbox/internal/job/failure"
	"github.com/jetboxhq/jetbox/internal/job/progress"
	"github.com/jetboxhq/jetbox/internal/job/tracing"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// pipeProtocol is the version of the protocol in packages/PROTOCOL.md.
const pipeProtocol = 1

// Pipe passes jobs to the parent process as JSON lines, and reads its replies.
type Pipe struct {
	in *bufio.Reader

	writing sync.Mutex
	out     *json.Encoder

	mu       sync.Mutex
	lastCall int64
	calls    map[int64]*pipeCall
}

// pipeCall is a job that has been sent to the parent, which has not replied yet.
type pipeCall struct {
	ctx     context.Context
	started chan time.Time
	ended   chan pipeReply
}

// pipeJob is the line that asks the parent to run a job.
type pipeJob struct {
	Type           string            `json:"type"`
	Call           int64             `json:"call"`
	Handler        string            `json:"handler"`
	ID             string            `json:"id"`
	Subject        string            `json:"subject"`
	Key            string            `json:"key,omitempty"`
	Headers        map[string]string `json:"headers"`
	Payload        json.RawMessage   `json:"payload,omitempty"`
	PayloadBase64  []byte            `json:"payload_base64,omitzero"`
	Attempt        int               `json:"attempt"`
	Cursor         string            `json:"cursor,omitempty"`
	IdempotencyKey string            `json:"idempotency_key"`
	EnqueuedAt     time.Time         `json:"enqueued_at,omitzero"`
	ExpiresAt      time.Time         `json:"expires_at,omitzero"`
	Priority       int               `json:"priority,omitzero"`
}

// pipeReply is any line from the parent after the first.
type pipeReply struct {
	Type      string          `json:"type"`
	Call      int64           `json:"call"`
	Result    json.RawMessage `json:"result"`
	Error     exception       `json:"error"`
	Permanent bool            `json:"permanent"`
	Seconds   float64         `json:"seconds"`
	Percent   *float64        `json:"percent"`
	Note      string          `json:"note"`
	Cursor    string          `json:"cursor"`
	Capacity  int             `json:"capacity"`
}

// exception is an error that a handler in another language has raised.
type exception struct {
	Type    string // such as KeyError
	Message string
	Trace   string // the stack as the language prints it, including the type and the message
}

// Hello is the parent's first line.
type Hello struct {
	Protocol  int             `json:"protocol"`
	Config    json.RawMessage `json:"config"`
	Database  string          `json:"database"`  // identifies the database that the parent's handlers use; may be empty
	Variables []string        `json:"variables"` // the environment variables that were set for jetbox, rather than inherited
	Capacity  *int            `json:"capacity"`  // how many jobs the parent can run at once in all queues together; nil is unlimited
	Check     bool            `json:"check"`     // only validate the settings
}

// OpenPipe reads the parent's first line.
func OpenPipe(in io.Reader, out io.Writer) (*Pipe, Hello, error) {
	in, err := polled(in, out)
	if err != nil {
		return nil, Hello{}, fmt.Errorf("--stdio: prepare standard input: %w", err)
	}
	p := &Pipe{in: bufio.NewReader(in), out: json.NewEncoder(out), calls: map[int64]*pipeCall{}}
	p.out.SetEscapeHTML(false)
	var hello Hello
	line, err := p.in.ReadBytes('\n')
	if err != nil || json.Unmarshal(line, &hello) != nil || hello.Config == nil {
		return nil, hello, fmt.Errorf(`--stdio: the first line of standard input must be {"protocol": %d, "config": {...}}`, pipeProtocol)
	}
	if hello.Protocol != pipeProtocol {
		return nil, hello, fmt.Errorf("--stdio: the program uses protocol %d, but this binary supports only protocol %d: "+
			"install the same version of the package and the binary", hello.Protocol, pipeProtocol)
	}
	return p, hello, nil
}

// Listen passes the parent's replies to their calls, and applies changes of capacity to limit, which is nil if the first line set no
// capacity. It calls stop when the parent asks for a shutdown. It returns when the input has ended or has violated the protocol. The calls
// in flight then never return, so the process must exit.
func (p *Pipe) Listen(stop func(), limit *capacity.Limit) error {
	for n := 2; ; n++ {
		line, err := p.in.ReadBytes('\n')
		if err != nil {
			return fmt.Errorf(`standard input was closed: to shut down gracefully, send {"type": "stop"} and keep it open: %w`, err)
		}
		var r pipeReply
		if json.Unmarshal(line, &r) != nil { // its error could quote a result
			return fmt.Errorf("line %d of standard input is not a JSON object with the fields of protocol %d", n, pipeProtocol)
		}
		switch {
		case r.Type == "stop":
			stop()
		case r.Type == "capacity" && limit == nil:
			err = errors.New(`the capacity can change only if the first line has a "capacity"`)
		case r.Type == "capacity":
			limit.Resize(r.Capacity)
		default:
			err = p.dispatch(r)
		}
		if err != nil {
			return fmt.Errorf("line %d of standard input: %w", n, err)
		}
	}
}

func (p *Pipe) dispatch(r pipeReply) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := p.calls[r.Call]
	if c == nil && r.Call > 0 && r.Call <= p.lastCall { // a handler may report progress from work that it has left running
		return nil
	} else if c == nil {
		return fmt.Errorf("there is no call %d: copy the \"call\" field from the job", r.Call)
	}
	switch r.Type {
	case "started":
		if len(c.started) == 0 {
			c.started <- time.Now()
		}
	case "progress":
		if r.Percent == nil {
			r.Percent = new(-1.0)
		}
		inbox.Progress(c.ctx, *r.Percent, r.Note)
	case "cursor":
		if !progress.IsCursor(r.Cursor) {
			return fmt.Errorf("a cursor must be text of at most %d bytes without control characters", progress.MaxCursor)
		}
		inbox.KeepCursor(c.ctx, r.Cursor)
	case "done", "declined", "snooze", "deferred", "failed":
		delete(p.calls, r.Call)
		c.ended <- r
	default:
		return errors.New("the type must be started, progress, cursor, done, declined, snooze, deferred, failed, capacity or stop")
	}
	return nil
}

// send writes one line. A write fails only if the parent is gone, which ends the process. Failing the call in the meantime would
// use up an attempt of a job that never started.
func (p *Pipe) send(line any) {
	p.writing.Lock()
	defer p.writing.Unlock()
	_ = p.out.Encode(line)
}

// Ready tells the parent that the daemon has started, and where it serves HTTP.
func (p *Pipe) Ready(url string) { p.send(map[string]any{"type": "ready", "url": url}) }

// Handler returns the function that runs jobs with the parent's handler for subject, which may contain wildcards.
func (p *Pipe) Handler(subject string) func(context.Context, inbox.Message[[]byte]) (json.RawMessage, error) {
	return func(ctx context.Context, msg inbox.Message[[]byte]) (json.RawMessage, error) {
		tracing.Inject(ctx, msg.Headers)
		job := pipeJob{
			Type: "job", Handler: subject, ID: msg.ID.String(), Subject: msg.Subject, Key: msg.Key, Headers: map[string]string{},
			Attempt: msg.Attempt, Cursor: msg.Cursor, IdempotencyKey: msg.IdempotencyKey(), EnqueuedAt: msg.EnqueuedAt.UTC(),
			ExpiresAt: msg.ExpiresAt.UTC(), Priority: msg.Priority,
		}
		for name, values := range msg.Headers {
			job.Headers[name] = strings.Join(values, ", ")
		}
		if (msg.ContentType == "" || strings.Contains(msg.ContentType, "json")) && json.Valid(msg.Payload) && utf8.Valid(msg.Payload) {
			job.Payload = msg.Payload
		} else {
			job.PayloadBase64 = append([]byte{}, msg.Payload...)
		}
		return p.call(ctx, job).outcome(ctx, msg)
	}
}

// call sends a job and waits for the reply, even after it has cancelled the call: the job must not be retried while it is still running.
func (p *Pipe) call(ctx context.Context, job pipeJob) pipeReply {
	c := &pipeCall{ctx: ctx, started: make(chan time.Time, 1), ended: make(chan pipeReply, 1)}
	p.mu.Lock()
	p.lastCall++
	job.Call, p.calls[p.lastCall] = p.lastCall, c
	p.mu.Unlock()
	deadline, _ := ctx.Deadline() // the worker always sets one
	timeout := time.Until(deadline)
	p.send(job)

	// The timeout counts from the start of the job, so that a parent with a blocked event loop does not fail the jobs that it has not read yet.
	var timedOut <-chan time.Time
	for cancelled, reason := wait.Untimed(ctx).Done(), ""; ; {
		select {
		case r := <-c.ended:
			return r
		case at := <-c.started:
			timedOut = time.After(timeout - time.Since(at))
		case <-timedOut:
			reason = "timeout"
		case <-cancelled:
			if cancelled = nil; errors.Is(wait.Untimed(ctx).Err(), context.Canceled) {
				reason = "cancelled"
			}
		}
		if reason != "" {
			p.send(map[string]any{"type": "cancel", "call": job.Call, "reason": reason})
			return <-c.ended
		}
	}
}

// outcome converts the reply that ends a call to what a handler returns.
func (r pipeReply) outcome(ctx context.Context, msg inbox.Message[[]byte]) (json.RawMessage, error) {
	delay := time.Duration(min(r.Seconds, math.MaxInt32) * float64(time.Second))
	switch r.Type {
	case "done":
		return r.Result, nil
	case "declined":
		return inbox.Declined(ctx, r.Result)
	case "snooze":
		return nil, inbox.Snooze(delay)
	}
	// The trace is not redacted, because it is shown only to users who may read payloads.
	text := strings.TrimSuffix(r.Error.Type+": "+redact(r.Error.Message, nil, msg), ": ")
	err := &failure.Error{Type: r.Error.Type, Err: errors.New(text), Trace: r.Error.Trace}
	switch {
	case r.Type == "deferred":
		return nil, inbox.Busy(min(delay, maxRetryAfter), err)
	case r.Permanent:
		return nil, inbox.Permanent(err)
	case delay > 0:
		return nil, inbox.RetryAfter(min(delay, maxRetryAfter), err)
	}
	return nil, err
}
