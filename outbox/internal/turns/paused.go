package turns

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/job/wildcard"
)

const (
	// idleSQL lists the subjects whose messages no worker is fetching.
	idleSQL   = `SELECT ARRAY (SELECT unnest(subjects) FROM jetbox.subject_pause WHERE holder = 'queue' AND until > now()) || jetbox.stopped_subjects()`
	exemptSQL = `SELECT jetbox.exempt_paused($1, $2)`
	// startsListed is how long a paused queue needs to stop starting messages and to list its calls in jetbox.running.
	startsListed = 4 * time.Second
)

// PausedQueues keeps paused queues, and queues that no worker runs, from using up the limits that they share with other queues.
type PausedQueues struct {
	Conn *pgx.Conn

	firstSeen map[string]time.Time // by subject
}

// Release frees the capacity that the messages of such queues occupy. It must be called periodically.
func (p *PausedQueues) Release(ctx context.Context) error {
	var idle, filters []string
	if err := p.Conn.QueryRow(ctx, idleSQL).Scan(&idle); err != nil {
		return fmt.Errorf("list the subjects of paused and stopped queues: %w", err)
	}
	seen := map[string]time.Time{}
	for _, subject := range idle {
		if seen[subject] = cmp.Or(p.firstSeen[subject], time.Now()); time.Since(seen[subject]) > startsListed {
			filters = append(filters, subject)
		}
	}
	if p.firstSeen = seen; len(filters) == 0 {
		return nil
	}
	return database.Exec(ctx, p.Conn, "exempt the jobs of paused queues from shared limits", exemptSQL, filters, wildcard.Pattern(filters))
}
