package delivery

import (
	"cmp"
	"context"
	"log/slog"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"go.opentelemetry.io/otel/trace"

	"github.com/jetboxhq/jetbox/inbox/internal/isolation"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/database"
)

// Handler processes the messages of one subject.
type Handler struct {
	Subject    string
	Limits     Limits
	Call       CallFunc
	LookUp     func(context.Context, database.DB) (CallFunc, error) // for a SQL handler: builds Call when the worker starts
	Single     bool                                                 // each call receives a single message
	Outside    bool                                                 // the handler runs outside of the transaction
	Then       string                                               // the subject of the next step
	OnDeclined string                                               // the subject of the step that replaces Then if the handler declines
	OnDead     string                                               // the subject of the step that follows if the message becomes a dead letter
	Function   string                                               // the name of the SQL function, if the handler is one

	AnswersInTransaction bool // every successful external call commits its changes in a transaction that calls jetbox.answer

	OwnTransaction bool               // each message runs in a transaction of its own
	Worker         string             // set by the worker: its consumer name, which is the same for all of its queues
	Isolation      *isolation.Watcher // set by the worker for handlers that run in its transactions
	Window         *Window            // set by the worker for handlers that run outside its transactions

	// The following fields are set by Ready.
	Judge  *verdict.Judge // classifies the handler's failures
	Speed  *Speed
	Skips  *Skips
	tracer trace.Tracer // nil if tracing is disabled
}

// TakesBatches reports whether the handler's own code receives several messages per call.
func (h *Handler) TakesBatches() bool { return !h.Single && h.Function == "" }

// IsGoTx reports whether the handler is Go code that runs in the worker's transaction, one message at a time. Such code can also read the
// database through other connections, and can have effects outside of it, so it would notice if its calls overlapped or were repeated.
func (h *Handler) IsGoTx() bool { return h != nil && h.Single && !h.Outside }

// CallFunc calls a handler for ds and returns one result per delivery. A slow SQL function may process only the first
// few deliveries, in which case there are fewer results.
type CallFunc func(ctx context.Context, tx pgx.Tx, ds []*Delivery) (results []*string, err error)

// Limits overrides the worker's defaults for one handler. Its fields match those of inbox.Limits.
type Limits struct {
	MaxAttempts  int
	GiveUpAfter  time.Duration
	Timeout      time.Duration
	AnswerWithin time.Duration
	KeepLog      bool
	Grace        time.Duration

	RetryDelay, MaxRetryDelay, FreeSlotAfter time.Duration
}

// Ready returns a copy of h that is initialized for a worker. The handler's own Limits take precedence over the
// worker's.
func (h Handler) Ready(worker Limits, retryDelay verdict.RetryDelay, log *slog.Logger, tracer trace.Tracer) *Handler {
	h.Judge, h.Speed, h.tracer = verdict.NewJudge(log.With(slog.String("handler", h.Subject)), retryDelay), &Speed{}, tracer
	h.Skips = &Skips{}
	if h.Limits.GiveUpAfter > 0 && h.Limits.MaxAttempts == 0 {
		h.Limits.MaxAttempts = math.MaxInt32
	}
	h.Limits.MaxAttempts = cmp.Or(h.Limits.MaxAttempts, worker.MaxAttempts)
	h.Limits.Timeout = cmp.Or(h.Limits.Timeout, worker.Timeout)
	return &h
}

// Resolve sets Call if h is a SQL handler. h may be nil.
func (h *Handler) Resolve(ctx context.Context, db database.DB) (err error) {
	if h != nil && h.LookUp != nil {
		h.Call, err = h.LookUp(ctx, db)
	}
	return err
}

// expired reports whether a message that has been failing for the duration d has reached GiveUpAfter.
func (l Limits) expired(d time.Duration) bool { return l.GiveUpAfter > 0 && d >= l.GiveUpAfter }

// Blocks returns the error of the circuit breaker that blocks a call for ds, or nil. A message that has been failing
// for as long as GiveUpAfter allows gets its last attempt even while a breaker is open.
func (h *Handler) Blocks(ds ...*Delivery) error {
	c := verdict.Candidate{Key: KeyOf(ds), RetriedAt: ds[0].RetriedAt, ResumedAt: ds[0].ResumedAt}
	isLast := slices.ContainsFunc(ds, func(d *Delivery) bool { return h.Limits.expired(d.FailingFor) })
	if isLast {
		c.ResumedAt = time.Now() // make the call a probe, so that its success closes the breaker
	}
	why := h.Judge.Blocks(c, func() []string {
		lastErrors := make([]string, len(ds))
		for i, d := range ds {
			lastErrors[i] = cmp.Or(d.Deferral.Error, d.LastError)
		}
		return lastErrors
	})
	if isLast {
		return nil
	}
	return why
}

// KeyOf returns the key that all deliveries in ds share, or "" if their keys differ.
func KeyOf(ds []*Delivery) string {
	if slices.ContainsFunc(ds, func(d *Delivery) bool { return d.Env.Key != ds[0].Env.Key }) {
		return ""
	}
	return ds[0].Env.Key
}

// NeedsOwnTransaction reports whether each message must run in a transaction of its own. A Go batch handler that changes
// its session does not need this, because the messages in one call are meant to share their session state.
func (h *Handler) NeedsOwnTransaction() bool {
	return h.OwnTransaction || !h.TakesBatches() && (h.Isolation.Scope() > isolation.None || h.Isolation.HasDeadlocked())
}

// Label returns the value of the subject label in metrics. It is empty for messages without a handler.
func (h *Handler) Label() string {
	if h == nil {
		return ""
	}
	return h.Subject
}

// Few is the number of messages per call after a failure, or while the handler's speed is unknown. The value is a
// compromise. Smaller calls need more round trips, but if a larger call fails, more messages have to be run again one
// by one.
const Few = 8

// MaxSavepoints is how many savepoints the worker sets in one transaction. Postgres caches 64 subtransactions per session, and
// exceeding that slows down the whole server. The remaining subtransactions are left for the handlers.
const MaxSavepoints = 60

// Speed is a moving average of a handler's duration per message.
type Speed struct{ nanos atomic.Int64 }

// Learn records the duration of a call with n messages.
func (s *Speed) Learn(n int, took time.Duration) {
	one, before := max(int64(took)/int64(n), 1), s.nanos.Load()
	if before > 0 {
		one = (3*before + one) / 4
	}
	s.nanos.Store(one) // a concurrent update may be lost, which is acceptable for an estimate
}

// Of returns the handler's estimated duration for n messages. It is zero before the first call.
func (s *Speed) Of(n int) time.Duration { return time.Duration(s.nanos.Load() * int64(n)) }

// Within estimates how many messages the handler can process in d. Before the first call, it returns Few.
func (s *Speed) Within(d time.Duration) int {
	one := s.nanos.Load()
	if one == 0 {
		return Few
	}
	return int(min(int64(d)/one, math.MaxInt32))
}

// Worker returns the consumer name of the worker that runs d. Unlike d.Meta.Consumer, it does not depend on the queue.
func (d *Delivery) Worker() string {
	if d.Handler == nil || d.Handler.Worker == "" {
		return d.Meta.Consumer
	}
	return d.Handler.Worker
}
