package processor

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/semaphore"

	"github.com/jetboxhq/jetbox/inbox/internal/call"
	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/metrics"
	"github.com/jetboxhq/jetbox/inbox/internal/queue"
	"github.com/jetboxhq/jetbox/inbox/internal/renewal"
	"github.com/jetboxhq/jetbox/inbox/internal/store"
	"github.com/jetboxhq/jetbox/inbox/internal/successors"
	"github.com/jetboxhq/jetbox/inbox/internal/transact"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/database/pool"
	"github.com/jetboxhq/jetbox/internal/job/wire"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestMain(m *testing.M) { testenv.Main(m) }

// rig is a Processor with a database and one handler, but without NATS. It stands in for the Broker, and records what is sent to Postgres.
type rig struct {
	*Processor
	t       *testing.T
	db      *pgxpool.Pool
	handler *delivery.Handler
	do      func(context.Context, pgx.Tx) error // the body of the handler
	calls   int
	outcome string // what NATS would have been told about the latest job

	mu    sync.Mutex
	trips [][]string // the statements of each round trip
}

// newRig returns a rig whose only connection has already run a job.
func newRig(t *testing.T, tune ...func(*pgxpool.Config)) *rig {
	t.Helper()
	r, log := &rig{t: t, db: testenv.Database(t)}, slog.New(slog.DiscardHandler)
	testenv.Exec(t, r.db, `CREATE TABLE effect (n int)`)
	cfg := r.db.Config()
	cfg.ConnConfig.AfterConnect, cfg.AfterConnect, cfg.MaxConns = nil, nil, 1
	cfg.ShouldPing = func(context.Context, pgxpool.ShouldPingParams) bool { return false }
	cfg.ConnConfig.BuildFrontend = func(in io.Reader, out io.Writer) *pgproto3.Frontend {
		return pgproto3.NewFrontend(in, io.MultiWriter(&tap{r, map[string]string{}}, out))
	}
	for _, change := range tune {
		change(cfg)
	}
	own, err := pool.New(t.Context(), cfg)
	must(t, err)
	t.Cleanup(own.Close)
	m, err := metrics.New(prometheus.NewRegistry(), "JOBS", "worker")
	must(t, err)
	r.handler = delivery.Handler{Subject: "jobs.a", Call: func(ctx context.Context, tx pgx.Tx, _ []*delivery.Delivery) ([]*string, error) {
		r.calls++
		return []*string{nil}, r.do(ctx, tx)
	}}.Ready(delivery.Limits{MaxAttempts: 3, Timeout: time.Minute}, verdict.DoublingRetryDelay(time.Second, time.Second), log, nil)
	inbox := store.Store{Consumer: "worker", Worker: &store.Worker{Stream: "JOBS", Log: log}}
	r.Processor = &Processor{
		Queue: queue.New(1, 1), Broker: r, Inbox: inbox, Calls: &call.Calls{}, Successors: &successors.Successors{Inbox: inbox}, Suspect: NewSuspectLock(),
		Memory: semaphore.NewWeighted(LargestPayload), Metrics: m, Log: log, Open: t.Context(), Serving: t.Context(),
		Postgres: &transact.Postgres{
			Pool: own, LongWaits: make(chan struct{}, 1), Patience: time.Minute, Log: log, Catalog: &renewal.Catalog{}, AnyLevel: true,
		},
		AfterParking: func(time.Duration) {}, AfterFailure: func(context.Context, *delivery.Delivery) {},
	}
	r.run(r.job(), insertEffect)
	testenv.Exec(t, r.db, `TRUNCATE effect`)
	return r
}

func insertEffect(ctx context.Context, tx pgx.Tx) error {
	_, err := tx.Exec(ctx, `INSERT INTO effect VALUES ($1)`, 1)
	return err
}

// job returns a new job that has not been checked.
func (r *rig) job() *delivery.Delivery {
	d := delivery.Local(&nats.Msg{Subject: "jobs.a", Data: []byte("{}"), Header: nats.Header{wire.MessageIDHeader: {uuid.Must(uuid.NewV7()).String()}}}, "worker")
	d.Handler = r.handler
	return d
}

// checkedJob returns a new job whose check stays valid, however slowly the test runs.
func (r *rig) checkedJob() *delivery.Delivery {
	d := r.job()
	d.NoteCheck(time.Now().Add(time.Hour))
	return d
}

// run runs d until it is settled, with do as its handler.
func (r *rig) run(d *delivery.Delivery, do func(context.Context, pgx.Tx) error) {
	r.t.Helper()
	r.takeTrips()
	r.do, r.calls, r.outcome = do, 0, ""
	err := r.processJob(r.t.Context(), d)
	if err == errUnrecorded { //nolint:errorlint // it is never wrapped
		err = r.recordFailure(r.t.Context(), d)
	}
	must(r.t, err)
}

// expect checks how the latest job has ended.
func (r *rig) expect(outcome delivery.Kind, calls, effects int) {
	r.t.Helper()
	if got := testenv.Value[int](r.t, r.db, `SELECT count(*) FROM effect`); r.outcome != outcome.Label() || r.calls != calls || got != effects {
		r.t.Errorf("the outcome is %q after %d calls with %d effects, want %q after %d with %d", r.outcome, r.calls, got, outcome.Label(), calls, effects)
	}
}

func (r *rig) takeTrips() (trips [][]string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	trips, r.trips = r.trips, nil
	return trips
}

func (r *rig) Ack(_ context.Context, _ *delivery.Delivery, outcome string) { r.outcome = outcome }

func (r *rig) Terminate(_ context.Context, _ *delivery.Delivery, outcome, _ string) {
	r.outcome = outcome
}

func (r *rig) Redeliver(_ context.Context, _ *delivery.Delivery, outcome string, _ time.Duration) {
	r.outcome = outcome
}

func (r *rig) GiveBack(context.Context, []*delivery.Delivery, time.Duration) {
	r.outcome = delivery.OutcomeReturned
}

// tap reads what one connection sends.
type tap struct {
	*rig
	prepared map[string]string
}

func (p *tap) Write(messages []byte) (int, error) {
	if messages[0] == 0 { // the start-up message has no type
		return len(messages), nil
	}
	var trip []string
	in := pgproto3.NewBackend(bytes.NewReader(messages), nil)
	for message, err := in.Receive(); err == nil; message, err = in.Receive() {
		switch m := message.(type) {
		case *pgproto3.Query:
			trip = append(trip, m.String)
		case *pgproto3.Parse:
			p.prepared[m.Name] = strings.TrimSpace(m.Query)
		case *pgproto3.Bind:
			trip = append(trip, p.prepared[m.PreparedStatement])
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.trips = append(p.trips, trip)
	return len(messages), nil
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
