package outbox

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/outbox/internal/ownership"
)

// PlanStreams describes the changes that a relay with these streams would make in NATS on becoming the leader, one line
// per change. It omits streams that the current leader is about to create. The error describes what such a relay would
// reject.
//
// Deprecated: this exists for the command "jetbox doctor". It keeps working, but new programs should use the command.
func PlanStreams(ctx context.Context, db *pgx.Conn, js jetstream.JetStream, declared []jetstream.StreamConfig) ([]string, error) {
	var expected []string
	if err := db.QueryRow(ctx, declaredStreamsSQL).Scan(&expected); err != nil {
		return nil, fmt.Errorf("outbox: plan streams: %w", err)
	}
	cfg := RelayConfig{Streams: declared}.withDefaults()
	want, err := withFormerImports(ctx, db, cfg.Streams)
	if err == nil {
		want, err = ownership.Mark(ctx, db, want)
	}
	if err != nil {
		return nil, fmt.Errorf("outbox: plan streams: %w", err)
	}
	return ownership.Plan(ctx, db, js, want, cfg.Logger, expected...)
}

const declaredStreamsSQL = `SELECT coalesce(array_agg(name), '{}') FROM jetbox.relay_stream`
