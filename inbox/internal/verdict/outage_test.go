package verdict

import (
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

func TestTransient_IsWhatWaitingHelps(t *testing.T) {
	t.Parallel()
	for code, want := range map[string]bool{
		"40001": true, "40P01": true, "25006": true, "53100": true, "53200": true, "57P01": true, "58030": true, "08P01": true, "08006": false, "08001": false,
		"53400": false, "58P01": false, "23505": false, "22021": false, "57014": false,
	} {
		if got := transient(fmt.Errorf("wrapped: %w", &pgconn.PgError{Code: code})); got != want {
			t.Errorf("transient(%s) = %v, want %v", code, got, want)
		}
	}
}
