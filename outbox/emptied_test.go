package outbox_test

import (
	"testing"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// emptyAllSQL does not wait for its locks, because locking all tables can deadlock with any transaction that uses two of them.
const emptyAllSQL = `DO $$
DECLARE
	tables text := (SELECT string_agg(oid::regclass::text, ', ') FROM pg_class WHERE relnamespace = 'jetbox'::regnamespace AND relkind IN ('r', 'p'));
BEGIN
	EXECUTE format('LOCK %1$s NOWAIT; TRUNCATE %1$s', tables);
END $$`

// A test suite empties all tables that it finds between its tests, beside a relay that runs.
func TestRelay_GoesOnAfterAllTablesWereEmptied(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	defer l.relay()()
	l.insert(0, 10)
	l.waitCaughtUp()
	testenv.Eventually(t, "a moment in which the relay holds no table lock", func() bool {
		_, err := l.db.Exec(t.Context(), emptyAllSQL)
		if err != nil && !database.IsLockTimeout(err) {
			t.Fatal(err)
		}
		return err == nil
	})
	l.insert(10, 10)
	l.waitCaughtUp()
	if got := len(l.stored()); got != 20 {
		t.Errorf("the stream has %d messages, want 20", got)
	}
}
