package pool_test

import (
	"testing"

	"github.com/jetboxhq/jetbox/internal/database/pool"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestClose_DoesNotWaitForAStuckConnection(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	stuck, err := db.Acquire(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer stuck.Release()
	pool.Close(db)
	testenv.Eventually(t, "the pool to refuse queries", func() bool { return db.Ping(t.Context()) != nil })
}
