package message_test

import (
	"strings"
	"testing"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/admin/message"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestReadStory_NamesTheStreamThatAnEventIsImportedFrom(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	testenv.Exec(t, db, `INSERT INTO jetbox.subscription (stream, subjects) VALUES ('ORDERS', '{orders.>}')`)
	for subject, want := range map[string]bool{"orders.changed": true, "jobs.a": false} {
		id := testenv.Value[uuid.UUID](t, db, `INSERT INTO jetbox.outbox (subject, payload) VALUES ($1, '1') RETURNING message_id`, subject)
		var story []message.Moment
		err := db.AcquireFunc(t.Context(), func(c *pgxpool.Conn) (err error) {
			story, err = message.ReadStory(t.Context(), c.Conn(), id)
			return err
		})
		if err != nil || strings.Contains(story[0].Text, "imported from stream ORDERS") != want {
			t.Errorf("the story of %s = %+v, %v", subject, story, err)
		}
	}
}
