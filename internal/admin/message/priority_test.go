package message_test

import (
	"testing"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/admin/message"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestReadStatus_GetsThePriorityWithoutASecondSearchOfTheOutbox(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	for state, tt := range map[string]struct {
		end      string
		priority int
	}{
		"waiting": {`SELECT $1::uuid`, 7},
		"dead": {`INSERT INTO jetbox.dead_letter (message_id, consumer, subject, headers, payload, reason)
			SELECT message_id, 'worker', subject, headers, payload, 'no' FROM jetbox.outbox WHERE message_id = $1`, 7},
		"done": {`INSERT INTO jetbox.inbox (message_id, consumer, day, subject) VALUES ($1, 'worker', jetbox.inbox_day($1), 'jobs.a')`, 0},
	} {
		id := testenv.Value[uuid.UUID](t, db, `INSERT INTO jetbox.outbox (subject, payload, headers) VALUES ('jobs.a', '1', '{"Job-Priority": "7"}') RETURNING message_id`)
		if _, err := db.Exec(t.Context(), tt.end, id); err != nil {
			t.Fatal(err)
		}
		s, err := message.ReadStatus(t.Context(), db, id)
		if err != nil || s.State != state || s.Priority != tt.priority {
			t.Errorf("ReadStatus = %s with priority %d, %v; want %s with %d", s.State, s.Priority, err, state, tt.priority)
		}
		if err := s.FindPriority(t.Context(), db); err != nil || s.Priority != 7 {
			t.Errorf("after FindPriority, the %s job has priority %d (%v), want 7", state, s.Priority, err)
		}
	}
}
