package transact

import (
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
)

func TestCutOff_InterruptsOnlyTheStatementsInProgress(t *testing.T) {
	t.Parallel()
	db, err := pgxpool.New(t.Context(), "postgres://127.0.0.1/unused") // it never connects
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	p := &Postgres{Pool: db}
	before, done := p.Interruptible(t.Context())
	defer done()
	p.CutOff()
	after, done := p.Interruptible(t.Context())
	defer done()
	if before.Err() == nil || after.Err() != nil {
		t.Errorf("the earlier statement has the error %v and the later one %v, want only the earlier one to be cancelled", before.Err(), after.Err())
	}
}
