package turns

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/streams"
)

const (
	// pausedQueuesSQL selects only consumers whose workers check the rules before they start a message. That excludes callers of
	// jetbox.claim, and workers built for schema 130, whose declarations have no stream.
	pausedQueuesSQL = `
SELECT c.stream, c.name, c.paused_until AS until FROM jetbox.consumer c
WHERE c.queue AND c.paused_until > now() AND (SELECT bool_and(d.stream IS NOT NULL) FROM jetbox.worker_handlers d WHERE d.consumer = c.name)`
	stoppedSQL = `SELECT jetbox.stopped_subjects()`
	exemptSQL  = `SELECT jetbox.exempt_paused($1, $2)`
	// startsListed is how long a paused queue needs to stop starting messages and to list its calls in jetbox.running.
	startsListed = 4 * time.Second
)

type pausedQueue struct {
	Stream, Name string
	Until        time.Time
}

// PausedQueues keeps paused queues, and queues that no worker runs, from using up the limits that they share with other queues.
type PausedQueues struct {
	Conn *pgx.Conn
	JS   jetstream.JetStream

	firstSeen map[pausedQueue]time.Time
}

// Release frees the capacity that the messages of paused queues occupy. It must be called periodically.
func (p *PausedQueues) Release(ctx context.Context) error {
	queues, err := database.Collect[pausedQueue](ctx, p.Conn, "list the paused queues", pausedQueuesSQL)
	if err != nil {
		return err
	}
	var filters []string
	seen := map[pausedQueue]time.Time{}
	for _, q := range queues {
		c, err := p.JS.Consumer(ctx, q.Stream, q.Name)
		switch {
		case errors.Is(err, jetstream.ErrConsumerNotFound), errors.Is(err, jetstream.ErrStreamNotFound):
		case err != nil:
			return fmt.Errorf("look up consumer %s: %w", q.Name, err)
		case c.CachedInfo().Paused:
			if seen[q] = cmp.Or(p.firstSeen[q], time.Now()); time.Since(seen[q]) > startsListed {
				filters = append(filters, streams.Filters(c.CachedInfo().Config)...)
			}
		}
	}
	var stopped []string
	if err := p.Conn.QueryRow(ctx, stoppedSQL).Scan(&stopped); err != nil {
		return fmt.Errorf("list the subjects that no worker runs: %w", err)
	}
	for _, subject := range stopped {
		q := pausedQueue{Name: subject}
		if seen[q] = cmp.Or(p.firstSeen[q], time.Now()); time.Since(seen[q]) > startsListed {
			filters = append(filters, subject)
		}
	}
	if p.firstSeen = seen; len(filters) == 0 {
		return nil
	}
	return database.Exec(ctx, p.Conn, "exempt the messages of paused queues from shared limits", exemptSQL, filters, streams.Pattern(filters))
}
