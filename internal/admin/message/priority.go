package message

import (
	"context"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/database"
)

const prioritiesSQL = `SELECT id, priority FROM jetbox.job_priorities($1, $2)`

// readPriorities returns the priorities that are not 0. It ignores the rows of the outbox below fromID.
func readPriorities(ctx context.Context, db database.Querier, ids []uuid.UUID, fromID int64) (map[uuid.UUID]int, error) {
	rows, err := database.Collect[struct {
		ID       uuid.UUID
		Priority int
	}](ctx, db, "message: read priorities", prioritiesSQL, ids, fromID)
	priorities := make(map[uuid.UUID]int, len(rows))
	for _, r := range rows {
		priorities[r.ID] = r.Priority
	}
	return priorities, err
}

// FindPriority sets the priority of a finished job, which ReadStatus omits because the search of the outbox can be slow.
func (s *Status) FindPriority(ctx context.Context, db database.Querier) error {
	if !s.Ended() {
		return nil
	}
	priorities, err := readPriorities(ctx, db, []uuid.UUID{s.ID}, 0)
	s.Priority = priorities[s.ID]
	return err
}
