package operator

import (
	"context"
	"errors"
	"fmt"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/admin/audit"
	"github.com/jetboxhq/jetbox/internal/admin/message"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/tables/jobfilter"
)

// ErrNoListener reports an attempt to remove a listener that does not exist.
var ErrNoListener = errors.New("operator: there is no such listener")

// Listener is a handler together with a pattern of the events that create jobs for it.
type Listener struct {
	Subject     string   `json:"subject" doc:"The handler's subject, which its jobs have"`
	Pattern     string   `json:"pattern" doc:"The subject of the events, or a pattern such as orders.>"`
	Programs    []string `json:"programs" doc:"The programs that have most recently declared or stored the listener"`
	State       string   `json:"state" enum:"running,undeclared,stopped,no_handler"`
	Description string   `json:"description" db:"-" doc:"The state in words"`
}

// listenerStates describes the states of jetbox.listener_state.
var listenerStates = map[string]string{
	"running":    "a running process listens",
	"undeclared": "its handler is running and gets the jobs, but no running process declares the listener",
	"stopped":    "the processes that have its handler are stopped, so its jobs wait",
	"no_handler": "no known process has its handler, so its jobs wait: start the handler, or remove the listener",
}

const listenersSQL = `SELECT subject, pattern, programs, state FROM jetbox.listener_state ORDER BY subject, pattern`

// ListListeners returns all listeners, ordered by subject and pattern.
func ListListeners(ctx context.Context, db database.Querier) ([]Listener, error) {
	list, err := database.Collect[Listener](ctx, db, "operator: list the listeners", listenersSQL)
	for i, l := range list {
		list[i].Description = listenerStates[l.State]
	}
	return list, err
}

const removeListenerSQL = `SELECT ARRAY (SELECT jetbox.remove_listener($1, nullif($2, '')))`

// RemoveListener removes a handler's listener for pattern, or all of its listeners if pattern is empty, and returns their patterns. It leaves
// their jobs. It fails while a running process declares one of the listeners, and returns ErrNoListener if there is none.
func RemoveListener(ctx context.Context, db database.DB, actor, subject, pattern string) (patterns []string, err error) {
	err = database.Transact(ctx, db, func(tx pgx.Tx) error {
		if err := tx.QueryRow(ctx, removeListenerSQL, subject, pattern).Scan(&patterns); err != nil {
			return fmt.Errorf("remove the listener: %w", err)
		}
		if len(patterns) == 0 {
			return ErrNoListener
		}
		details := audit.Details(map[string]any{"subject": subject, "patterns": patterns})
		return audit.Record(ctx, tx, audit.Entry{Actor: actor, Action: audit.RemoveListener, Details: details})
	})
	return patterns, err
}

const overlappingSQL = `SELECT ARRAY (
	SELECT DISTINCT pattern FROM jetbox.listener WHERE subject = $1 AND pattern <> $2 AND jetbox.share_subjects(ARRAY[pattern], ARRAY[$2]) ORDER BY 1)`

// OverlappingPatterns returns a handler's other patterns that match some of the same events as pattern. Such an event creates a single
// job, which belongs to both listeners.
func OverlappingPatterns(ctx context.Context, db database.DB, subject, pattern string) ([]string, error) {
	return database.Value[[]string](ctx, db, "operator: read the handler's other listeners", overlappingSQL, subject, pattern)
}

// CountListenerJobs returns the number of cancellable jobs that events with these patterns have created for a handler.
func CountListenerJobs(ctx context.Context, db database.DB, subject string, patterns []string) (int64, error) {
	var ids []uuid.UUID
	seen := map[uuid.UUID]bool{}
	for _, pattern := range patterns {
		matches, err := message.Unfinished(ctx, db, jobfilter.Filter{Subject: subject, Event: pattern})
		if err != nil {
			return 0, err
		}
		for _, m := range matches {
			if !seen[m.ID] {
				ids, seen[m.ID] = append(ids, m.ID), true
			}
		}
	}
	return database.Value[int64](ctx, db, "operator: count the listener's jobs", unansweredSQL, ids)
}
