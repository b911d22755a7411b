package repair

import (
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestEntries_ReadOnlyTheReserveOfTheListedBatches(t *testing.T) {
	t.Parallel()
	const setUp = `
		INSERT INTO jetbox.relay_batch (stream, seq, epoch, generation, snap, n, published_at)
		SELECT 'JOBS', i, 1, 0, '1:1:', 1, now() - interval '1 hour' FROM generate_series(1, 2000) i;
		INSERT INTO jetbox.reserve (stream, seq, subject, ids, n, size, unchecked) SELECT stream, seq, 'jobs.bulk', ARRAY[seq], 1, 1, false FROM jetbox.relay_batch;
		SET LOCAL enable_seqscan = off`
	const readSQL = `SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_xact_user_tables WHERE relid = 'jetbox.reserve'::regclass`
	err := pgx.BeginFunc(t.Context(), testenv.Database(t), func(tx pgx.Tx) error {
		if _, err := tx.Exec(t.Context(), setUp); err != nil {
			return err
		}
		for subject, want := range map[string]int{"jobs.mail": 50, "jobs.bulk": 0} {
			entries, err := database.Collect[entry](t.Context(), tx, "read the ledger", entriesSQL, "JOBS", 1000, time.Second, false, patternOf([]string{subject}))
			if err != nil {
				return err
			}
			if len(entries) != want {
				t.Errorf("a consumer of %s gets %d entries, want %d", subject, len(entries), want)
			}
		}
		read, err := database.Value[int](t.Context(), tx, "count the rows that were read", readSQL)
		if read > 200 {
			t.Errorf("the queries have read %d rows of the reserve, want about 100", read)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}
