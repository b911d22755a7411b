package holdups_test

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestFind_TellsARefusedLoginFromANATSThatIsAway(t *testing.T) {
	t.Parallel()
	f := holdups.Facts{NATS: "connect to NATS at nats://nats: nats: Authorization Violation"}
	f.Outbox.Leader = "somebody"
	if got := holdups.Find(f); len(got) != 1 || got[0].What != "NATS rejected the credentials." || !strings.Contains(got[0].Next, "NATS_CREDS") {
		t.Errorf("%+v, want what gives a login", got)
	}
}

func TestPlainError_KeepsThePortAlthoughAFilterMayOmitIt(t *testing.T) {
	t.Parallel()
	var got string
	err := testenv.Database(t).QueryRow(t.Context(), `SELECT `+holdups.PlainError+` FROM concat('http shop:9001: no order 12345') AS error WHERE `+holdups.HasError,
		pgx.NamedArgs{"reason": "http shop:N: no order N"}).Scan(&got)
	if want := "http shop:9001: no order N"; err != nil || got != want {
		t.Errorf("got %q and %v, want %q", got, err, want)
	}
}
