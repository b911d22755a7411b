package holdups_test

import (
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestReadSubjects_ReturnsEveryRule(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	if _, err := db.Exec(t.Context(), `INSERT INTO jetbox.subject (pattern, at_once) SELECT 'jobs.k' || n, 1 FROM generate_series(1, 200) n`); err != nil {
		t.Fatal(err)
	}
	var rules []holdups.SubjectStatus
	err := db.AcquireFunc(t.Context(), func(c *pgxpool.Conn) (err error) {
		rules, err = holdups.ReadSubjects(t.Context(), c.Conn())
		return err
	})
	if err != nil || len(rules) != 200 {
		t.Errorf("ReadSubjects returned %d rules and the error %v, want 200 rules", len(rules), err)
	}
}
