package repair

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// CheckCopy returns an error if this database is a copy and would take over a stream of its original. As long as the original's
// relay is running, CheckCopy waits instead, and calls the callback "waiting". internal/nats/streams/copies.go explains how a copy is
// recognized.
func CheckCopy(ctx context.Context, conn *pgx.Conn, js jetstream.JetStream, declared []jetstream.StreamConfig, log *slog.Logger, waiting func()) error {
	here := streams.OwnerOf(declared[0])
	c, err := here.ReadCopy(ctx, conn, js.Conn())
	if err == nil && c.Answers {
		log.LogAttrs(ctx, slog.LevelWarn, "the relay is waiting", slog.Any("reason", c.Err()))
	}
	for ; err == nil && c.Answers; c, err = here.ReadCopy(ctx, conn, js.Conn()) {
		waiting()
		if !wait.Sleep(ctx, time.Second) {
			return ctx.Err()
		}
	}
	if err != nil || c.Original == "" {
		return err
	}
	for _, want := range declared {
		info, err := streams.Info(ctx, js, want.Name)
		if errors.Is(err, jetstream.ErrStreamNotFound) {
			continue
		}
		if err != nil {
			return fmt.Errorf("look up stream %s: %w", want.Name, err)
		}
		if c.IsOriginals(info.Config.Metadata) {
			return c.Err()
		}
	}
	return nil
}
