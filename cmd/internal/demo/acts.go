package demo

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"

	"github.com/jetboxhq/jetbox/internal/lab/proxy"
	"github.com/jetboxhq/jetbox/internal/wait"
)

func (s *stage) acts(ctx context.Context) error {
	if err := s.rehearse(ctx); err != nil {
		return fmt.Errorf("start relay and workers: %w", err)
	}
	s.Say("started   relay, worker-1 and worker-2 as separate processes")
	if err := s.breakRule(); err != nil {
		return err
	}
	g, trading := errgroup.WithContext(ctx)
	var enough atomic.Bool
	g.Go(func() error { return s.trade(trading, &enough) })
	g.Go(func() error {
		defer enough.Store(true)
		for _, act := range []func(context.Context) error{s.killRelay, s.restartBroker, s.killBeforeAck, s.killBeforeCommit} {
			if err := act(trading); err != nil {
				return err
			}
		}
		return nil
	})
	if err := g.Wait(); err != nil {
		return err
	}
	return s.settle(ctx)
}

const effectsSQL = `SELECT count(*) FROM shop.effect`

func (s *stage) rehearse(ctx context.Context) error {
	if err := s.order(ctx, false); err != nil {
		return err
	}
	err := wait.Until(ctx, patience, func() (bool, error) {
		n, err := s.number(ctx, effectsSQL)
		return n > 0, err
	})
	if err != nil {
		return err
	}
	js, err := jetstream.New(s.nc)
	if err != nil {
		return err
	}
	s.stream, err = js.Stream(ctx, "JOBS")
	return err
}

// breakRule has a saboteur ack each message on its way to the worker, if the demo is to fail.
func (s *stage) breakRule() error {
	if s.Break == "" {
		return nil
	}
	s.Say("sabotage  every job is acked before the worker receives it")
	_, err := s.nc.Subscribe("_INBOX_worker.>", func(m *nats.Msg) {
		if strings.HasPrefix(m.Reply, "$JS.ACK.") {
			_ = m.Respond([]byte("+ACK"))
		}
	})
	return err
}

const backlogSQL = `SELECT (SELECT max(id) FROM shop.orders) - (SELECT max(order_id) FROM shop.effect)`

// flow waits until relay and workers have caught up after a fault. The shop is closed, or a slow machine never would.
func (s *stage) flow(ctx context.Context) error {
	s.shop.Lock()
	defer s.shop.Unlock()
	err := s.whileEffectsCome(ctx, func() (bool, error) {
		n, err := s.number(ctx, backlogSQL)
		return n < 50, err
	})
	if err != nil {
		return fmt.Errorf("orders are not being processed: %w", err)
	}
	return nil
}

// catchTimeout limits the total time of the attempts to catch one process between two steps.
const catchTimeout = time.Minute

// untilCaught calls prepare and then attempt, and repeats both while attempt returns wait.ErrLate. It gives up after
// catchTimeout. The time in prepare does not count, because it depends on the backlog.
func untilCaught(prepare func() error, attempt func() error) error {
	for left := catchTimeout; left > 0; {
		if err := prepare(); err != nil {
			return err
		}
		began := time.Now()
		if err := attempt(); !errors.Is(err, wait.ErrLate) {
			return err
		}
		left -= time.Since(began)
	}
	return wait.ErrLate
}

// catch holds back what j sends until attempt finds n messages between two steps, and kills it. What it would have sent
// is lost with it. If an attempt misses, j goes on.
func (s *stage) catch(ctx context.Context, j *job, between string, attempt func() (n int64, err error)) (n int64, err error) {
	defer j.link.Release(proxy.ToServer)
	err = untilCaught(func() error {
		j.link.Release(proxy.ToServer)
		return s.flow(ctx)
	}, func() (err error) {
		j.link.Hold(proxy.ToServer)
		if !wait.Sleep(ctx, 100*time.Millisecond) { // for what has passed to arrive
			return context.Cause(ctx)
		}
		n, err = attempt()
		return err
	})
	if err != nil {
		return 0, fmt.Errorf("catch %s with jobs %s: %w", j.Name, between, err)
	}
	err = j.Kill()
	j.link.Cut()
	if err != nil {
		return 0, err
	}
	s.Say("SIGKILL   %s, with at least %d jobs %s", j.Name, n, between)
	return n, j.Start()
}

const sentSQL = `SELECT count(*) FROM jetbox.outbox_status WHERE state = 'sent'`

func (s *stage) killRelay(ctx context.Context) (err error) {
	s.result.Unrecorded, err = s.catch(ctx, s.jobs[0], "published but not recorded", func() (int64, error) {
		info, err := s.stream.Info(ctx)
		if err != nil {
			return 0, fmt.Errorf("stream info: %w", err)
		}
		recorded, err := s.number(ctx, sentSQL)
		n := int64(info.State.LastSeq) - recorded
		if err == nil && n == 0 {
			err = wait.ErrLate // it was idle, and stays so while it is held
		}
		return n, err
	})
	return err
}

func (s *stage) restartBroker(ctx context.Context) error {
	if err := s.broker.Stop(); err != nil {
		return err
	}
	if !wait.Sleep(ctx, time.Second) {
		return context.Cause(ctx)
	}
	if err := s.broker.Start(); err != nil {
		return err
	}
	s.result.Restarts++
	s.Say("restart   nats, down for 1 s")
	return nil
}

const (
	doneByWorker1SQL = `SELECT count(*) FROM shop.effect WHERE worker = 'worker-1'`
	newestEffectSQL  = `SELECT max(order_id) FROM shop.effect`
	// overtakenSQL counts the orders since $1 without an effect, if the other worker has done a hundred later ones.
	overtakenSQL = `
SELECT count(*) FROM shop.orders o
WHERE o.id > $1 AND o.id < (SELECT max(order_id) - 100 FROM shop.effect)
	AND NOT EXISTS (SELECT FROM shop.effect e WHERE e.order_id = o.id)`
)

func (s *stage) killBeforeAck(ctx context.Context) (err error) {
	s.result.Unacked, err = s.catchWorker(ctx, s.jobs[1], "committed but not acked",
		doneByWorker1SQL, `SELECT (`+doneByWorker1SQL+`) - $1`)
	return err
}

func (s *stage) killBeforeCommit(ctx context.Context) (err error) {
	s.result.Uncommitted, err = s.catchWorker(ctx, s.jobs[2], "delivered but not committed", newestEffectSQL, overtakenSQL)
	return err
}

// catchWorker catches j when sql counts some messages since it is held: $1 is what sinceSQL said at first.
func (s *stage) catchWorker(ctx context.Context, j *job, between, sinceSQL, sql string) (int64, error) {
	return s.catch(ctx, j, between, func() (n int64, err error) {
		since, err := s.number(ctx, sinceSQL)
		if err != nil {
			return 0, err
		}
		err = wait.Until(ctx, 2*time.Second, func() (bool, error) {
			n, err = s.number(ctx, sql, since)
			return n > 0, err
		})
		return n, err
	})
}
