package turns_test

import (
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/outbox/internal/records"
	"github.com/jetboxhq/jetbox/outbox/internal/turns"
)

func TestMain(m *testing.M) { testenv.Main(m) }

// The Postgres clock has jumped ahead since the relay read the message, and will be corrected later.
func TestHold_HasAMessageDueSinceItWasRead(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	read := time.Now().Add(-10 * time.Minute).Truncate(time.Microsecond)
	row := records.Row{ID: 1, MessageID: uuid.New(), Subject: "jobs.a", Rule: "jobs.a"}
	err := pgx.BeginFunc(t.Context(), db, func(tx pgx.Tx) error {
		return turns.Hold(t.Context(), tx, []records.Row{row}, read.UnixMicro())
	})
	if err != nil {
		t.Fatal(err)
	}
	if due := testenv.Value[time.Time](t, db, `SELECT due_at FROM jetbox.waiting`); !due.Equal(read) {
		t.Errorf("due at %v, want %v", due, read)
	}
}
