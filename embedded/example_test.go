package embedded_test

import (
	"context"
	"log"
	"net/http"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/embedded"
	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/outbox"
)

func ExampleNew() {
	ctx := context.Background()
	db, err := pgxpool.New(ctx, "postgres://localhost/shop")
	if err != nil {
		log.Fatal(err)
	}
	report := inbox.On("jobs.report", func(context.Context, inbox.Message[struct{}]) (any, error) { return nil, nil })
	nightly := outbox.Repeat{Name: "report", Cron: "0 3 * * *", Subject: "jobs.report"}
	app, err := embedded.New(db, embedded.Config{Relay: outbox.RelayConfig{Repeat: []outbox.Repeat{nightly}}}, report)
	if err != nil {
		log.Fatal(err)
	}
	http.HandleFunc("/readyz", func(w http.ResponseWriter, r *http.Request) {
		if err := app.Ready(r.Context()); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	})
	if err := app.Run(ctx); err != nil {
		log.Fatal(err)
	}
}
