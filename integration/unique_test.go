package integration_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// newReindex is a lab whose handler writes down how many changes it has seen.
func newReindex(t *testing.T) *lab {
	t.Helper()
	l := newLab(t)
	l.exec(`
CREATE TABLE app.change (n int);
CREATE TABLE app.run (at timestamptz DEFAULT clock_timestamp(), seen int, payload json);
CREATE FUNCTION app.reindex(m jetbox.message) RETURNS json LANGUAGE sql AS $$
	INSERT INTO app.run (seen, payload) SELECT count(*), m.payload FROM app.change;
	SELECT NULL::json
$$`)
	l.write(`
relay: {lease: 1s}
streams: [{name: ` + l.stream + `, subjects: ["` + l.prefix + `.>"]}]
worker: {stream: ` + l.stream + `, consumer: w, handlers: [{subject: ` + l.prefix + `.reindex, sql: app.reindex}]}
`)
	return l
}

// oneWaitsSQL counts messages that wait beside another one with their key.
const oneWaitsSQL = `SELECT greatest(count(*) - 1, 0) FROM jetbox.waiting WHERE unique_key = 'product-7' AND due_at IS NOT NULL AND turn_at IS NULL`

func TestUnique_OneWaitsAndItsRunSeesTheChangesOfAll(t *testing.T) {
	t.Parallel()
	l := newReindex(t)
	l.start("relay", "relay", testenv.NATSURL(t))
	const sessions, each = 20, 1000
	g, ctx := errgroup.WithContext(t.Context())
	for range sessions {
		g.Go(func() error {
			conn, err := pgx.Connect(ctx, l.url)
			if err != nil {
				return err
			}
			defer conn.Close(context.Background())
			for i := range each {
				err := pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
					_, err := tx.Exec(ctx, `INSERT INTO app.change VALUES ($1)`, i)
					if err == nil {
						_, err = tx.Exec(ctx, `INSERT INTO jetbox.outbox (subject, payload, unique_key) VALUES ($1, '{}', 'product-7')`, l.prefix+".reindex")
					}
					return err
				})
				if err != nil {
					return fmt.Errorf("enqueue: %w", err)
				}
			}
			return nil
		})
	}
	worker := l.start("worker", "worker", testenv.NATSURL(t))
	done := make(chan error, 1)
	go func() { done <- g.Wait() }()
	for more := true; more; {
		select {
		case err := <-done:
			if more = false; err != nil {
				t.Fatal(err)
			}
		case <-time.After(20 * time.Millisecond):
		}
		if n := l.count(oneWaitsSQL); n > 0 {
			t.Fatalf("%d messages wait beside another one with their key", n)
		}
	}
	l.eventually(sessions*each, `SELECT coalesce(max(seen), 0) FROM app.run`)
	// Each message has run, or was merged.
	l.eventually(sessions*each, `SELECT (SELECT count(*) FROM app.run) + (SELECT count(*) FROM jetbox.inbox WHERE result->>'merged_into' IS NOT NULL)`)
	l.eventually(0, `SELECT count(*) FROM jetbox.waiting`)
	t.Logf("%d messages, %d runs", sessions*each, l.count(`SELECT count(*) FROM app.run`))

	// While no worker runs, one message waits for its work, and the others are left out.
	if err := worker.Stop(); err != nil {
		t.Fatal(err)
	}
	ended := l.count(`SELECT max(id) FROM jetbox.outbox`) // the view is too slow to poll for the jobs that were checked above
	for range 10 {
		l.exec(`INSERT INTO jetbox.outbox (subject, payload, unique_key) VALUES ($1, '{}', 'product-7')`, l.prefix+".reindex")
		time.Sleep(10 * time.Millisecond)
	}
	l.eventually(0, `SELECT count(*) FROM jetbox.outbox_status WHERE state = 'pending' AND id > $1`, ended)
	l.eventually(1, `SELECT count(*) FROM jetbox.waiting`)
}

func TestDebounce_TheLastOneReplacesTheOthersAndNoneWaitsForEver(t *testing.T) {
	t.Parallel()
	l := newReindex(t)
	l.start("relay", "relay", testenv.NATSURL(t))
	l.start("worker", "worker", testenv.NATSURL(t))
	const insertSQL = `INSERT INTO jetbox.outbox (subject, payload, unique_key, wait, longest_wait)
		VALUES ($1, json_build_object('n', $2::int), 'product-7', '1 s', $3::interval)`
	for n := range 8 {
		l.exec(insertSQL, l.prefix+".reindex", n, "1 min")
		time.Sleep(250 * time.Millisecond)
	}
	l.eventually(1, `SELECT count(*) FROM app.run`)
	if got := l.count(`SELECT (payload->>'n')::int FROM app.run`); got != 7 {
		t.Errorf("the run had the payload of message %d, want the last one's", got)
	}
	for n := range 16 {
		l.exec(insertSQL, l.prefix+".reindex", n, "2 s")
		time.Sleep(250 * time.Millisecond)
	}
	l.eventually(3, `SELECT count(*) FROM app.run`)
}
