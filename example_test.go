package jetbox_test

import (
	"context"
	"database/sql"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/jetboxhq/jetbox"
)

type Order struct {
	ID    string `json:"id"`
	Total int    `json:"total"`
}

// Placed is a subject declaration that senders and handlers share.
const Placed jetbox.Subject[Order] = "jobs.order.placed"

// The order and its message commit together, or neither does.
func ExampleEnqueue() {
	place := func(ctx context.Context, db *pgxpool.Pool, order Order) error {
		return pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
			if _, err := tx.Exec(ctx, `INSERT INTO orders VALUES ($1, $2)`, order.ID, order.Total); err != nil {
				return err
			}
			_, err := jetbox.Enqueue(ctx, tx, Placed.Message(order))
			return err
		})
	}
	_ = place
}

// SQL works with database/sql and with ORMs that are built on it.
func ExampleSQL() {
	place := func(ctx context.Context, tx *sql.Tx, order Order) error {
		if _, err := tx.ExecContext(ctx, `INSERT INTO orders VALUES ($1, $2)`, order.ID, order.Total); err != nil {
			return err
		}
		_, err := jetbox.Enqueue(ctx, jetbox.SQL(tx), Placed.Message(order))
		return err
	}
	_ = place
}

// A *sql.DB is rejected, because it would send the message even if the application's transaction were rolled back.
func ExampleSQL_noTransaction() {
	db, err := sql.Open("pgx", "postgres://localhost/shop")
	if err != nil {
		fmt.Println(err)
		return
	}
	_, err = jetbox.Enqueue(context.Background(), jetbox.SQL(db), Placed.Message(Order{ID: "42"}))
	fmt.Println(err)
	fmt.Println(db.Close())
	// Output:
	// jetbox: enqueue: jetbox: a *sql.DB is not a transaction, so the message would be sent even if your transaction is rolled back: pass the *sql.Tx, or tx.Statement.ConnPool with GORM
	// <nil>
}

func ExampleSubject_Message() {
	m := Placed.Message(Order{ID: "42", Total: 30})
	m.Key = "42" // messages with the same key are published in order
	fmt.Println(m.Subject, m.Key, m.Payload)
	// Output: jobs.order.placed 42 {42 30}
}

// The ID of a scheduled message contains its due time.
func ExampleScheduledID() {
	id := jetbox.ScheduledID(time.Date(2100, 1, 1, 0, 0, 0, 0, time.UTC))
	fmt.Println(id.String()[:13])
	// Output: 03bb2cc3-d800
}

// The report job runs once both chapters have finished.
func ExampleEnqueueBatch() {
	report := func(ctx context.Context, tx pgx.Tx) error {
		_, err := jetbox.EnqueueBatch(ctx, tx,
			jetbox.Message{Subject: "jobs.report"},
			jetbox.Message{Subject: "jobs.chapter", Payload: 1},
			jetbox.Message{Subject: "jobs.chapter", Payload: 2})
		return err
	}
	_ = report
}
