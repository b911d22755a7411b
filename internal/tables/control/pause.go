package control

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
)

// pauseSQL records the pause. It also wakes an idle leader, and the relays that are waiting for a pause to end.
const pauseSQL = `
WITH paused AS (UPDATE jetbox.relay_lease SET paused_until = clock_timestamp() + $1::interval RETURNING epoch)
SELECT pg_notify('jetbox_outbox', ''), pg_notify('jetbox_lease', '') FROM paused`

// Pause stops all relays of a database from publishing for the duration d, once tx has committed. Zero ends the pause.
// The leader first finishes the batches in flight, which takes about a second. Applications can still enqueue messages,
// which wait in the outbox. Scheduled messages wait too.
func Pause(ctx context.Context, tx pgx.Tx, d time.Duration) error {
	return database.Exec(ctx, tx, "outbox: pause", pauseSQL, d)
}
