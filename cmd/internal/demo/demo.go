// Package demo proves the promise to a person who doubts it.
//
// It runs a small shop. Each order is a transaction that also inserts an outbox row, and one in seven is rolled back.
// Relay and workers are real processes. While orders come in, the relay is killed between publish and record, the
// broker is restarted, one worker is killed between commit and ack, and the other between delivery and commit. Then it
// counts effects in a table without a unique constraint, so that a doubled one shows.
//
// It proves nothing about a machine that loses power: every disk stays.
package demo

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/lab/tempdb"
	"github.com/jetboxhq/jetbox/internal/nats/natsserver"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// AckBeforeCommit is the rule that Config.Break can break: every message is acked as it is delivered.
const AckBeforeCommit = "ack-before-commit"

// Config says what to show. Only Executable has no default.
type Config struct {
	Executable string                           // the jetbox binary whose relay and worker run
	Environ    []string                         // of its processes; it must not configure jetbox
	Database   *pgxpool.Config                  // a server on which a database may be made; nil is a private one
	Orders     int                              // that commit at least; zero is 3,000
	Break      string                           // a rule to break, to see the demo fail; empty is none
	Say        func(format string, args ...any) // receives what is happening, a line at a time; nil is nobody
	Progress   func(Progress)                   // receives how far things are, several times a second; nil is nobody
}

func (c Config) withDefaults() Config {
	c.Orders = cmp.Or(c.Orders, 3000)
	if c.Say == nil {
		c.Say = func(string, ...any) {}
	}
	return c
}

// Validate reports what Run would refuse.
func (c Config) Validate() error {
	switch on := c.Database; {
	case on != nil && on.ConnConfig.TLSConfig != nil && !on.ConnConfig.TLSConfig.InsecureSkipVerify:
		return errors.New("sslmode=verify-full does not work in the demo, because the relay and a worker reach Postgres through a local proxy: use verify-ca with sslrootcert")
	case c.Orders < 0:
		return fmt.Errorf("the number of orders is %d, but must not be negative", c.Orders)
	case c.Break != "" && c.Break != AckBeforeCommit:
		return fmt.Errorf("unknown value %q for --break", c.Break)
	}
	return nil
}

// Result is what was counted, and the faults it was counted under.
type Result struct {
	Committed int64 `json:"committed"` // orders
	Published int64 `json:"published"` // messages the stream stored, repeats included
	Effects   int64 `json:"effects"`
	Lost      int64 `json:"lost"`    // orders without an effect
	Doubled   int64 `json:"doubled"` // effects beyond the first of an order
	Phantom   int64 `json:"phantom"` // effects of orders that were rolled back

	RolledBack  int64 `json:"rolled_back"`
	Unrecorded  int64 `json:"killed_before_record"` // messages published when the relay died before it recorded them
	Unacked     int64 `json:"killed_before_ack"`    // effects committed when the worker died before it acked them
	Uncommitted int64 `json:"killed_before_commit"` // messages with the workers when one died before it committed them
	Restarts    int64 `json:"broker_restarts"`
	ElapsedMSec int64 `json:"elapsed_ms"`
}

// Pass reports whether every committed order had exactly one effect.
func (r Result) Pass() bool {
	return r.Committed > 0 && r.Effects == r.Committed && r.Lost == 0 && r.Doubled == 0 && r.Phantom == 0
}

// Run shows the demo in a database and a directory that it removes.
func Run(ctx context.Context, cfg Config) (Result, error) {
	if err := cfg.Validate(); err != nil {
		return Result{}, fmt.Errorf("demo: %w", err)
	}
	start, s := time.Now(), &stage{Config: cfg.withDefaults()}
	if err := s.run(ctx); err != nil {
		return Result{}, fmt.Errorf("demo: %w", err)
	}
	s.result.ElapsedMSec = time.Since(start).Milliseconds()
	return s.result, nil
}

type stage struct {
	Config
	dir      string
	broker   *natsserver.Server
	database *tempdb.Database
	db       *pgxpool.Pool
	nc       *nats.Conn
	stream   jetstream.Stream
	jobs     []*job       // the relay and two workers
	shop     sync.RWMutex // held by each order, and by whoever closes the shop

	result Result
}

// run starts the servers, plays the demo, and removes everything that it has created.
func (s *stage) run(ctx context.Context) (err error) {
	var cleanup error
	defer func() { err = errors.Join(cmp.Or(context.Cause(ctx), err), cleanup) }() // after an interrupt, err only says what was interrupted
	if s.dir, err = os.MkdirTemp("", "jetbox-demo-"); err != nil {
		return fmt.Errorf("temporary directory: %w", err)
	}
	defer func() { cleanup = errors.Join(cleanup, os.RemoveAll(s.dir)) }()
	name := "jetbox_demo_" + strings.ToLower(rand.Text()[:8])
	if s.database, err = tempdb.Create(ctx, s.Database, s.dir, name); err != nil {
		return err
	}
	defer func() { cleanup = errors.Join(cleanup, s.database.Drop(ctx)) }()
	s.Say("postgres  %s", s.database.Server)
	if s.db, err = pgxpool.NewWithConfig(ctx, s.database.Config); err != nil {
		return fmt.Errorf("open database: %w", err)
	}
	defer s.db.Close()
	if s.broker, err = natsserver.Start(s.dir, 0); err != nil {
		return err
	}
	defer func() { cleanup = errors.Join(cleanup, s.broker.Stop()) }()
	s.Say("nats      embedded, JetStream on disk")
	if s.nc, err = nats.Connect(s.broker.URL(), nats.MaxReconnects(-1)); err != nil {
		return fmt.Errorf("connect to nats: %w", err)
	}
	defer s.nc.Close()
	if err := s.openShop(ctx); err != nil {
		return err
	}
	if err := s.play(ctx); err != nil {
		return err
	}
	return s.count(ctx)
}

func (s *stage) play(ctx context.Context) error {
	aside, done := context.WithCancel(context.WithoutCancel(ctx)) // the processes stop before their links do
	defer done()
	var g errgroup.Group
	g.Go(func() error { return s.report(aside) })
	err := s.hire(aside, &g)
	if err == nil {
		err = s.acts(ctx)
	}
	failed := err != nil
	for _, j := range s.jobs {
		if failed { // how a process ends is noise then
			err = fmt.Errorf("%w\n%s", err, j.Tail())
		}
		if stopErr := j.Stop(); err == nil {
			err = stopErr
		}
	}
	done()
	return errors.Join(err, g.Wait())
}

func (s *stage) path(name string) string { return filepath.Join(s.dir, name) }

// Progress is how far things are while the demo runs.
type Progress struct{ Committed, Published, Effects int64 }

const progressSQL = `
SELECT (SELECT count(*) FROM shop.orders),
	(SELECT count(*) FROM jetbox.outbox_status WHERE state = 'sent'),
	(SELECT count(*) FROM shop.effect)`

func (s *stage) report(ctx context.Context) error {
	for s.Progress != nil && wait.Sleep(ctx, 200*time.Millisecond) {
		var p Progress
		if s.db.QueryRow(ctx, progressSQL).Scan(&p.Committed, &p.Published, &p.Effects) == nil {
			s.Progress(p)
		}
	}
	return nil
}

const pendingSQL = `SELECT count(*) FROM jetbox.outbox_status WHERE state = 'pending'`

// settle waits until no message waits for the relay, and none is in the stream, which is a work queue.
func (s *stage) settle(ctx context.Context) error {
	s.Say("settling  no new orders; waiting for the remaining jobs")
	err := s.whileEffectsCome(ctx, func() (bool, error) {
		pending, err := s.number(ctx, pendingSQL)
		if err != nil || pending > 0 {
			return false, err
		}
		info, err := s.stream.Info(ctx)
		return err == nil && info.State.Msgs == 0, nil
	})
	if errors.Is(err, wait.ErrLate) {
		return nil // the orders without an effect are lost
	}
	return err
}

// whileEffectsCome waits for done, and gives up after a minute without a new effect: a slow machine has lost nothing.
func (s *stage) whileEffectsCome(ctx context.Context, done func() (bool, error)) error {
	for before := int64(-1); ; {
		effects, err := s.number(ctx, effectsSQL)
		if err != nil {
			return err
		}
		if effects == before {
			return wait.ErrLate
		}
		before = effects
		if err := wait.Until(ctx, patience, done); !errors.Is(err, wait.ErrLate) {
			return err
		}
	}
}

const countSQL = `
SELECT (SELECT count(*) FROM shop.orders), (SELECT count(*) FROM shop.effect),
	(SELECT count(*) FROM shop.orders o WHERE NOT EXISTS (SELECT FROM shop.effect e WHERE e.order_id = o.id)),
	(SELECT count(*) - count(DISTINCT order_id) FROM shop.effect),
	(SELECT count(*) FROM shop.effect e WHERE NOT EXISTS (SELECT FROM shop.orders o WHERE o.id = e.order_id))`

func (s *stage) count(ctx context.Context) error {
	r := &s.result
	if err := s.db.QueryRow(ctx, countSQL).Scan(&r.Committed, &r.Effects, &r.Lost, &r.Doubled, &r.Phantom); err != nil {
		return fmt.Errorf("count: %w", err)
	}
	info, err := s.stream.Info(ctx)
	if err != nil {
		return fmt.Errorf("stream info: %w", err)
	}
	r.Published = int64(info.State.LastSeq)
	return nil
}

func (s *stage) number(ctx context.Context, sql string, args ...any) (int64, error) {
	return database.Value[int64](ctx, s.db, "count", sql, args...)
}

// patience is how long a loaded machine may take for one thing.
const patience = time.Minute
