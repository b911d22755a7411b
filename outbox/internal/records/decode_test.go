package records_test

import (
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/outbox/internal/records"
)

func TestMain(m *testing.M) { testenv.Main(m) }

func TestDecode_ReturnsTheRowOrAnErrorAndNeverGuesses(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	// This id has eight digits, so its text format has the same length as its binary format.
	testenv.Exec(t, db, `SELECT setval('jetbox.outbox_id_seq', 16777216)`)
	testenv.Exec(t, db, `INSERT INTO jetbox.outbox (subject, payload, unique_key, wait) VALUES ('jobs.a', '7', 'u', '1 month -29 days')`)
	decode := func(columns string, option any) (records.Row, error) {
		rows, _ := db.Query(t.Context(), `SELECT `+columns+` FROM jetbox.outbox`, option) // reading the rows returns the query's error
		return pgx.CollectExactlyOneRow(rows, func(row pgx.CollectableRow) (records.Row, error) {
			return records.Decode(row.FieldDescriptions(), row.RawValues())
		})
	}
	row, err := decode(records.RowColumns, records.BinaryFormat)
	if err != nil || row.ID != 16777217 || string(row.Body) != "7" || row.Wait == nil || *row.Wait != 24*time.Hour {
		t.Errorf("Decode = %+v, %v, want the row that was inserted", row, err)
	}
	for want, tt := range map[string]struct {
		columns string
		option  any
	}{
		"column id is in text format": {records.RowColumns, pgx.QueryExecModeExec},
		"column id has 4 bytes":       {strings.Replace(records.RowColumns, "id,", "id::int,", 1), records.BinaryFormat},
		"column message_id is NULL":   {strings.Replace(records.RowColumns, "message_id,", "NULL::uuid AS message_id,", 1), records.BinaryFormat},
		"got 2 columns":               {"id, message_id", records.BinaryFormat},
	} {
		if row, err := decode(tt.columns, tt.option); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Decode = %+v, %v, want an error with %q", row, err, want)
		}
	}
}
