package inbox

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cenkalti/backoff/v5"
	"github.com/google/uuid"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/inbox/internal/broker"
	"github.com/jetboxhq/jetbox/inbox/internal/call"
	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/isolation"
	"github.com/jetboxhq/jetbox/inbox/internal/metrics"
	"github.com/jetboxhq/jetbox/inbox/internal/processor"
	"github.com/jetboxhq/jetbox/inbox/internal/running"
	"github.com/jetboxhq/jetbox/inbox/internal/store"
	"github.com/jetboxhq/jetbox/inbox/internal/transact"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// Dialer connects to NATS. The worker closes the connection, and dials again when it has been closed for good.
type Dialer func() (*nats.Conn, error)

// Worker processes the messages of one durable consumer.
type Worker struct {
	id        uuid.UUID
	cfg       WorkerConfig
	capacity  int // how many messages the worker holds at most
	log       *slog.Logger
	metrics   *metrics.Metrics
	admission *delivery.Admission
	calls     *call.Calls
	bounds    *processor.Bounds
	postgres  *transact.Postgres
	detector  *isolation.Detector // nil if no handler runs in a transaction
	list      *running.List
	slots     slots
	broker    *broker.Broker
	pauses    store.RecentPauses

	connection atomic.Pointer[broker.Connection] // nil: none
	trouble    atomic.Pointer[error]             // why there is no connection
}

// NewWorker returns a worker with handlers. Of several whose subjects match, the first one is used.
func NewWorker(db *pgxpool.Pool, dial Dialer, cfg WorkerConfig, handlers ...Handler) (*Worker, error) {
	cfg = cfg.withDefaults(handlers)
	err := cfg.validate(handlers)
	if db == nil {
		err = errors.Join(err, errors.New("the Postgres pool is nil"))
	}
	if dial == nil {
		err = errors.Join(err, errors.New("the dial function for NATS is nil"))
	}
	if err != nil {
		return nil, fmt.Errorf("inbox: %w", err)
	}
	m, err := metrics.New(cfg.Metrics, cfg.Stream, cfg.Consumer)
	if err != nil {
		return nil, fmt.Errorf("inbox: register metrics: %w", err)
	}
	log := cfg.Logger.With(slog.String("consumer", cfg.Consumer))
	capacity, maxCapacity := cfg.capacity(handlers)
	w := &Worker{
		id: uuid.New(), cfg: cfg, capacity: maxCapacity, log: log, metrics: m, calls: &call.Calls{}, bounds: processor.NewBounds(),
		admission: &delivery.Admission{Handlers: cfg.ready(handlers, log)},
		postgres:  &transact.Postgres{Pool: db, Patience: cfg.AckWait, Log: log},
	}
	w.watchHandlers()
	w.list = &running.List{Pool: db, Calls: w.calls, Consumer: cfg.Consumer, Log: log}
	w.slots = slots{make(chan struct{}, cfg.Concurrency), make(chan struct{}, cfg.Calls)}
	w.broker = broker.New(broker.Config{
		Dial: dial, APIPrefix: cfg.APIPrefix, Stream: cfg.Stream, Consumer: cfg.Consumer, FilterSubjects: cfg.FilterSubjects,
		AckWait: cfg.AckWait, Capacity: capacity, MaxCapacity: maxCapacity, OwnStream: cfg.OwnStream, Metrics: m, Log: log,
		Registry: store.Consumers{DB: db, Stream: cfg.Stream},
		Crowd: func(crowded bool) {
			for _, h := range w.admission.Handlers {
				h.Judge.SetSaturated(crowded)
			}
		},
	})
	return w, nil
}

// watchHandlers sets up the detection of handlers that change their session.
func (w *Worker) watchHandlers() {
	detector := &isolation.Detector{DB: w.postgres.Pool, Log: w.log}
	for _, h := range w.admission.Handlers {
		if h.Outside {
			continue
		}
		w.detector, h.Isolation = detector, &isolation.Watcher{Detector: detector, Log: w.log.With(slog.String("handler", h.Subject))}
		if h.Function != "" {
			h.Isolation.Call = h.Function + "()"
		}
	}
}

// Prepare waits until Postgres answers, and looks up what the worker and its handlers need there. It returns the error with
// which Run would end at its start. Run calls it, too: call it before only to learn of a mistake early.
func (w *Worker) Prepare(ctx context.Context) error {
	if err := w.waitForPostgres(ctx); err != nil {
		return fmt.Errorf("inbox: %w", err)
	}
	return nil
}

// Run processes messages until ctx is done, then finishes the work in progress, returns the other messages to the
// broker after a tenth of DrainTimeout, and returns nil. It returns an error only if it cannot recover by itself: the
// schema or a function is missing, the durable consumer is not fit, or too many handlers ignore their context.
func (w *Worker) Run(ctx context.Context) error {
	work, cancel := wait.Drain(ctx, w.cfg.DrainTimeout)
	defer cancel()
	if err := w.Prepare(ctx); err != nil {
		return err
	}
	if ctx.Err() != nil {
		return nil
	}
	defer w.withdrawHandlers(ctx)
	ctx, stop := context.WithCancel(ctx)
	listing, unlist := context.WithCancel(work)
	var upkeep, begun sync.WaitGroup
	defer upkeep.Wait()
	defer unlist()
	defer stop()
	defer begun.Wait()
	upkeep.Go(func() { w.keepInbox(ctx) })
	upkeep.Go(func() { w.wakeMessages(ctx) })
	upkeep.Go(func() { w.list.Run(listing) })
	return w.persist(ctx, "the worker's NATS session ended, will reconnect", func() (over bool, err error) {
		finish, err := w.serve(ctx, work)
		over = errors.Is(err, ErrConsumer) || errors.Is(err, errAllAbandoned)
		switch {
		case finish == nil:
		case over || ctx.Err() != nil:
			err = errors.Join(err, finish())
		default:
			begun.Go(func() { _ = finish() }) // the broker hears nothing more on a broken connection
		}
		return over, err
	})
}

// persist repeats try until that is over or ctx is done, with longer and longer pauses. It logs each new kind of error.
func (w *Worker) persist(ctx context.Context, what string, try func() (over bool, err error)) error {
	delays := backoff.NewExponentialBackOff()
	delays.InitialInterval, delays.MaxInterval = 100*time.Millisecond, 10*time.Second
	var before error
	for ctx.Err() == nil {
		start := time.Now()
		over, err := try()
		w.trouble.Store(&err)
		if over {
			return err
		}
		if ctx.Err() != nil {
			break
		}
		if time.Since(start) > delays.MaxInterval { // it worked
			delays.Reset()
		}
		level := slog.LevelWarn
		if wait.Alike(before, err) || errors.Is(err, broker.ErrClosed) {
			level = slog.LevelDebug
		}
		before = err
		say, why := what, slog.Any("error", err)
		if errors.Is(err, jetstream.ErrStreamNotFound) { // as where the worker starts before the first relay
			level, say, why = min(level, slog.LevelInfo), "the worker is waiting for a relay to create its stream", slog.String("stream", w.cfg.Stream)
		}
		w.log.LogAttrs(ctx, level, say, why)
		wait.Sleep(ctx, delays.NextBackOff())
	}
	return nil
}

// Ready returns nil while the worker consumes and Postgres answers, and otherwise what keeps it from that.
func (w *Worker) Ready(ctx context.Context) error {
	if err := w.Trouble(); err != nil {
		return err
	}
	if err := w.postgres.Pool.Ping(ctx); err != nil {
		return fmt.Errorf("inbox: ping Postgres: %w", err)
	}
	return nil
}

// Trouble is like Ready, but sends nothing to Postgres, so it may be called often. It reports an outage of Postgres only
// while that keeps messages waiting.
func (w *Worker) Trouble() error {
	connection, trouble := w.connection.Load(), w.trouble.Load()
	switch {
	case connection == nil && trouble != nil && *trouble != nil:
		return fmt.Errorf("inbox: %w", *trouble)
	case connection == nil:
		return errors.New("inbox: not connected to NATS yet")
	}
	if err := connection.Check(); err != nil {
		return fmt.Errorf("inbox: %w", err)
	}
	if err := w.postgres.Outage(); err != nil {
		return fmt.Errorf("inbox: %w", err)
	}
	return nil
}
