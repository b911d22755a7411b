package message_test

import (
	"slices"
	"testing"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/admin/message"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestReadStory_ShowsASnooze(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	id := testenv.Value[uuid.UUID](t, db, `INSERT INTO jetbox.failed_attempt (message_id, consumer, attempt, kind, error, retry_at)
		VALUES (jetbox.enqueue('jobs.a', '1'), 'worker', -1, 'snoozed', '', now() + '1 hour') RETURNING message_id`)
	conn, err := db.Acquire(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Release()
	story, err := message.ReadStory(t.Context(), conn.Conn(), id)
	if err != nil || !slices.ContainsFunc(story, func(m message.Moment) bool { return m.What == "snoozed" }) {
		t.Errorf("got %+v and %v, want a snooze", story, err)
	}
}
