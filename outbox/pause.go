package outbox

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
)

// pauseSQL wakes a relay at rest, and those that wait for the end of a pause.
const pauseSQL = `
WITH paused AS (UPDATE jetbox.relay_lease SET paused_until = clock_timestamp() + $1::interval RETURNING epoch)
SELECT pg_notify('jetbox_outbox', ''), pg_notify('jetbox_lease', '') FROM paused`

// Pause keeps every relay of a database from publishing until d from now, once tx has committed. Zero ends the pause.
// The relay that leads first finishes what is in flight, which takes about a second. Applications can still enqueue
// messages, which wait, as do scheduled ones.
//
// Deprecated: this exists for the command "jetbox pause". It keeps working, but new programs should use the command.
func Pause(ctx context.Context, tx pgx.Tx, d time.Duration) error {
	return database.Exec(ctx, tx, "outbox: pause", pauseSQL, d)
}
