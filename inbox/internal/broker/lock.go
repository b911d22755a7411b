package broker

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// Only one worker at a time changes the consumers of a stream, because nats-server can corrupt a consumer that is deleted and created
// concurrently. The lock is a row in Postgres that expires, so it occupies no connection, and a frozen worker cannot keep it.

var errNeedsLock = errors.New("the consumer can be changed only while holding the stream's lock")

// tryLock waits briefly for the lock, and sets b.lock if it succeeds. Either way, the caller must check the consumer again, because
// another worker may have made the change.
func (b *Broker) tryLock(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	holder := uuid.New()
	err := wait.Until(ctx, time.Second/2, func() (bool, error) {
		// The statement commits without another round trip, so a frozen worker cannot block the others. The ID is sent as text,
		// because pgx would cache a slow encoding for uuid.UUID.
		locked, err := database.Value[bool](ctx, b.cfg.DB, "lock the stream's consumers", `SELECT jetbox.lock_consumers($1, $2)`, b.cfg.Stream, holder.String())
		if database.Code(err) == "40001" { // under a stricter isolation level, a conflict is a serialization failure
			return false, nil
		}
		return locked, err
	})
	if errors.Is(err, wait.ErrLate) {
		return nil
	}
	if err == nil {
		b.lock = holder
	}
	return err
}

// unlock releases the lock if this worker holds it.
func (b *Broker) unlock(ctx context.Context) {
	if b.lock == uuid.Nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	if err := database.Exec(ctx, b.cfg.DB, "unlock the stream's consumers", `SELECT jetbox.unlock_consumers($1)`, b.lock.String()); err != nil {
		b.cfg.Log.LogAttrs(ctx, slog.LevelDebug, "could not release the lock on the stream's consumers, so it will expire instead", slog.Any("error", err))
	}
	b.lock = uuid.Nil
}
