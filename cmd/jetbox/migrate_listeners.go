package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/cmd/internal/config"
	"github.com/jetboxhq/jetbox/internal/database"
)

// storeListeners stores the listeners of file, so that they get the events that are published before their worker's first start.
func storeListeners(ctx context.Context, w console, db *pgx.ConnConfig, file config.File) (err error) {
	var listeners []map[string]string
	for _, h := range file.Worker.Handlers {
		for _, pattern := range h.Listen {
			listeners = append(listeners, map[string]string{"subject": h.Subject, "pattern": pattern})
		}
	}
	if len(listeners) == 0 {
		return nil
	}
	text, err := json.Marshal(listeners)
	if err != nil {
		return fmt.Errorf("encode the listeners: %w", err)
	}
	conn, err := database.Connect(ctx, db, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, database.Close(ctx, conn)) }()
	const sql = `SELECT ARRAY (SELECT reason FROM jetbox.store_listeners($1, $2::text::jsonb) AS reason)`
	skipped, err := database.ValueTx[[]string](ctx, conn, "store the listeners", sql, file.ConsumerName(), string(text))
	if err != nil {
		return err
	}
	for _, reason := range skipped {
		_, _ = fmt.Fprintln(w.stderr, "warning: a listener was skipped:", withProgram(reason))
	}
	_, err = fmt.Fprintf(w.stderr, "listeners stored: %d\n", len(listeners)-len(skipped))
	return err
}
