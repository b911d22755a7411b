package outbox

import (
	"bytes"
	"context"
	"log/slog"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/job/enqueue"
	"github.com/jetboxhq/jetbox/outbox/internal/declared"
	"github.com/jetboxhq/jetbox/outbox/internal/records"
)

// notePriorities remembers the subjects of the rows that have a priority, for reportPriorities.
func notePriorities(s *declared.Stream, rows []records.Row) {
	for i := range rows {
		r := &rows[i]
		if !bytes.Contains(r.Headers, []byte(enqueue.PriorityHeader)) {
			continue
		}
		if _, noted := s.Prioritized.Load(r.Subject); noted {
			continue
		}
		if headers, err := r.Check(); err == nil && enqueue.ParsePriority(headers.Get(enqueue.PriorityHeader)) != 0 {
			s.Prioritized.Store(r.Subject, true)
		}
	}
}

const notePrioritiesSQL = `SELECT subject, fix FROM jetbox.note_priorities($1)`

// reportPriorities records the subjects whose priorities have no effect, and logs those that had not been recorded before.
func (u *upkeep) reportPriorities(ctx context.Context, s *declared.Stream) error {
	var subjects []string
	for subject := range s.Prioritized.Range {
		s.Prioritized.Delete(subject)
		subjects = append(subjects, subject.(string))
	}
	if len(subjects) == 0 {
		return nil
	}
	ignored, err := database.Collect[struct{ Subject, Fix string }](ctx, u.conn, "record the subjects with priorities", notePrioritiesSQL, subjects)
	if err != nil {
		for _, subject := range subjects { // try again next time
			s.Prioritized.Store(subject, true)
		}
		return err
	}
	for _, i := range ignored {
		u.cfg.Logger.LogAttrs(ctx, slog.LevelWarn, "jobs have a priority that has no effect, because their subject has neither at_once nor per_second",
			slog.String("subject", i.Subject), slog.String("fix", i.Fix))
	}
	return nil
}
