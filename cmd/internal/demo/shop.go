package demo

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/host/process"
	"github.com/jetboxhq/jetbox/internal/lab/proxy"
)

// shopSQL is the application. effect has no unique constraint on purpose: it must show a second effect.
const shopSQL = `
CREATE SCHEMA shop;
CREATE TABLE shop.orders (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, amount int NOT NULL);
CREATE TABLE shop.effect (order_id bigint NOT NULL, worker text NOT NULL, at timestamptz NOT NULL DEFAULT clock_timestamp());
CREATE FUNCTION shop.fulfil(m jetbox.message) RETURNS json LANGUAGE sql AS $$
	INSERT INTO shop.effect (order_id, worker)
	VALUES ((m.payload->>'order')::bigint, current_setting('application_name'));
	SELECT json_build_object('fulfilled', m.payload->'order')
$$;`

// configYAML has a short ack_wait, so that a dead worker's messages come back within the demo.
const configYAML = `
worker:
  consumer: shop
  ack_wait: 3s
  handlers:
    - subject: jobs.order
      sql: shop.fulfil
`

func (s *stage) openShop(ctx context.Context) error {
	if err := database.Exec(ctx, s.db, "open shop", shopSQL); err != nil {
		return err
	}
	if err := os.WriteFile(s.path("jetbox.yaml"), []byte(configYAML), 0o600); err != nil {
		return fmt.Errorf("write config: %w", err)
	}
	return nil
}

type job struct {
	*process.Process
	link *proxy.Proxy
}

// hire starts a relay and two workers, whose links run in g until ctx is done.
func (s *stage) hire(ctx context.Context, g *errgroup.Group) error {
	server := s.database.Config.ConnConfig
	_, postgres := pgconn.NetworkAddress(server.Host, server.Port)
	for i, j := range []struct{ name, command, linked string }{
		{"relay", "relay", postgres},
		{"worker-1", "worker", strings.TrimPrefix(s.broker.URL(), "nats://")},
		{"worker-2", "worker", postgres},
	} {
		link, err := proxy.Listen(j.linked)
		if err != nil {
			return err
		}
		g.Go(func() error { return link.Run(ctx) })
		// shop.effect notes whose session wrote it.
		broker, settings := s.broker.URL(), []string{"application_name", j.name}
		if j.linked == postgres {
			host, port, _ := strings.Cut(link.Addr(), ":")
			// A file of passwords has that of another host.
			settings = append(settings, "host", host, "port", port, "password", server.Password)
		} else {
			broker = "nats://" + link.Addr()
		}
		s.jobs = append(s.jobs, &job{link: link, Process: &process.Process{
			Name: j.name, Executable: s.Executable, Args: []string{j.command}, Log: s.path(j.name + ".log"),
			Env: append(slices.Clone(s.Environ),
				"DATABASE_URL="+s.database.DSN(settings...), "NATS_URL="+broker, "HTTP_ADDR=127.0.0.1:0",
				"LOG_FORMAT=json", "JETBOX_CONFIG="+s.path("jetbox.yaml")),
		}})
		if err := s.jobs[i].Start(); err != nil {
			return err
		}
	}
	return nil
}

// trade places orders until it is enough and at least Orders committed.
func (s *stage) trade(ctx context.Context, enough *atomic.Bool) error {
	var committed, rolledBack atomic.Int64
	g, ctx := errgroup.WithContext(ctx)
	for range 4 { // customers
		g.Go(func() error {
			for i := 1; ctx.Err() == nil; i++ {
				if enough.Load() && committed.Load() >= int64(s.Orders) {
					return nil
				}
				s.shop.RLock()
				err := s.order(ctx, i%7 == 0)
				s.shop.RUnlock()
				switch {
				case errors.Is(err, errChangedMind):
					rolledBack.Add(1)
				case err != nil:
					return fmt.Errorf("place order: %w", err)
				default:
					committed.Add(1)
				}
				time.Sleep(time.Duration(rand.IntN(8)) * time.Millisecond)
			}
			return nil
		})
	}
	err := g.Wait()
	s.result.RolledBack = rolledBack.Load()
	return err
}

var errChangedMind = errors.New("the customer changed their mind")

// orderSQL is what every outbox is about: a change and its message in one transaction.
const orderSQL = `
WITH placed AS (INSERT INTO shop.orders (amount) VALUES ($1) RETURNING id)
INSERT INTO jetbox.outbox (subject, key, payload)
SELECT 'jobs.order', id::text, json_build_object('order', id) FROM placed`

func (s *stage) order(ctx context.Context, rollBack bool) error {
	return pgx.BeginFunc(ctx, s.db, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, orderSQL, rand.IntN(100)); err != nil {
			return err
		}
		if rollBack {
			return errChangedMind
		}
		return nil
	})
}
