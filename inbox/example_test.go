package inbox_test

import (
	"bytes"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"net/http"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/inbox"
)

type order struct {
	ID    string `json:"id"`
	Total int64  `json:"total"`
}

// An effect in the database: it happens exactly once.
func ExampleOnTx() {
	bookOrder := inbox.OnTx("jobs.order.placed",
		func(ctx context.Context, tx pgx.Tx, msg inbox.Message[order]) (none, error) {
			if msg.Payload.Total < 0 {
				return none{}, inbox.Permanent(errors.New("total is negative"))
			}
			_, err := tx.Exec(ctx, `UPDATE revenue SET total = total + $1`, msg.Payload.Total)
			return none{}, err
		})
	_ = bookOrder
}

// Many messages, one statement.
func ExampleOnBatch() {
	store := inbox.OnBatch("jobs.readings",
		func(ctx context.Context, tx pgx.Tx, msgs []inbox.Message[order]) ([]none, error) {
			rows := make([][]any, len(msgs))
			for i, m := range msgs {
				rows[i] = []any{m.Payload.ID, m.Payload.Total}
			}
			_, err := tx.CopyFrom(ctx, pgx.Identifier{"readings"}, []string{"id", "total"}, pgx.CopyFromRows(rows))
			return make([]none, len(msgs)), err
		})
	_ = store
}

// A statement for each message, and one round trip for all of them: several times as fast as
// OnTx, which waits for each answer.
func ExampleOnBatch_statements() {
	bookOrders := inbox.OnBatch("jobs.order.placed",
		func(ctx context.Context, tx pgx.Tx, msgs []inbox.Message[order]) ([]none, error) {
			var b pgx.Batch
			for _, m := range msgs {
				b.Queue(`UPDATE revenue SET total = total + $1`, m.Payload.Total)
			}
			return make([]none, len(msgs)), tx.SendBatch(ctx, &b).Close()
		})
	_ = bookOrders
}

// An effect outside the database: it may happen twice, and the key tells the
// other side.
func ExampleOn() {
	charge := inbox.On("jobs.charge",
		func(ctx context.Context, msg inbox.Message[[]byte]) (string, error) {
			req, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://pay.example/charges", bytes.NewReader(msg.Payload))
			if err != nil {
				return "", inbox.Permanent(err)
			}
			req.Header.Set("Idempotency-Key", msg.IdempotencyKey())
			resp, err := http.DefaultClient.Do(req)
			if err != nil {
				return "", err
			}
			if err := resp.Body.Close(); err != nil {
				return "", err
			}
			if resp.StatusCode == http.StatusTooManyRequests {
				return "", inbox.RetryAfter(time.Minute, fmt.Errorf("charge: %s", resp.Status))
			}
			return resp.Header.Get("Location"), nil
		}).Limit(inbox.Limits{GiveUpAfter: 72 * time.Hour}) // tried again until then, however long the other side is away
	_ = charge
}

// A handler that is a function in the database, called once for a whole batch.
func ExampleSQLFunction() {
	const migration = `
CREATE FUNCTION app.book_order(m jetbox.message) RETURNS json LANGUAGE sql AS $$
	UPDATE revenue SET total = total + (m.payload->>'total')::bigint
	RETURNING json_build_object('total', total)
$$`
	bookOrder := inbox.SQLFunction("jobs.order.placed", "app.book_order")
	_, _ = migration, bookOrder
}

// A handler that only begins something. The message is done when the answer comes: the provider calls the application,
// which answers the message in the transaction that books the payment.
func ExampleLimits_answerWithin() {
	pay := inbox.On("jobs.pay",
		func(ctx context.Context, msg inbox.Message[order]) (none, error) {
			return none{}, beginPayment(ctx, msg.IdempotencyKey(), msg.Payload.Total)
		}).Limit(inbox.Limits{AnswerWithin: time.Hour})

	paid := func(ctx context.Context, tx pgx.Tx, messageID string) error {
		if _, err := tx.Exec(ctx, `UPDATE revenue SET total = total + 30`); err != nil {
			return err
		}
		_, err := tx.Exec(ctx, `SELECT jetbox.answer($1, '{"paid": true}')`, messageID)
		return err
	}
	_, _ = pay, paid
}

func beginPayment(context.Context, string, int64) error { return nil }

// An effect in the database, for code that uses database/sql.
func ExampleOnSQLTx() {
	bookOrder := inbox.OnSQLTx("jobs.order.placed", func(ctx context.Context, tx *sql.Tx, msg inbox.Message[order]) (none, error) {
		_, err := tx.ExecContext(ctx, `UPDATE revenue SET total = total + $1`, msg.Payload.Total)
		return none{}, err
	})
	_ = bookOrder
}

func ExampleMiddleware() {
	measure := func(ctx context.Context, c inbox.Call, next func(context.Context) error) error {
		start := time.Now()
		err := next(ctx)
		fmt.Println(c.Messages[0].Subject, "took", time.Since(start))
		return err
	}
	_ = inbox.WorkerConfig{Middleware: []inbox.Middleware{measure}}
}

func ExampleNewWorker() {
	ctx := context.Background()
	db, err := pgxpool.New(ctx, "postgres://localhost/shop?pool_max_conns=10")
	if err != nil {
		log.Fatal(err)
	}
	dial := func() (*nats.Conn, error) { return nats.Connect("nats://nats:4222", nats.MaxReconnects(-1)) }
	worker, err := inbox.NewWorker(db, dial, inbox.WorkerConfig{}, inbox.SQLFunction("jobs.order.placed", "shop.book"))
	if err != nil {
		log.Fatal(err)
	}
	if err := worker.Run(ctx); err != nil {
		log.Fatal(err)
	}
}
