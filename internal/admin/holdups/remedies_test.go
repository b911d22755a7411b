package holdups_test

import (
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestFind_SaysWhatMendsAnError(t *testing.T) {
	t.Parallel()
	for err, want := range map[string]string{
		"http billing.example: answered 401 Unauthorized": "Renew the credentials that the worker sends to billing.example.",
		"http billing.example: answered 301 Moved Permanently: only redirects to the same host are followed, so configure the final URL, which is on https://pay.example": "Change the URL in jetbox.yaml to the new " +
			"address on https://pay.example",
		"http billing.example: answered 404 Not Found":                                                    "Check that the path in jetbox.yaml still exists on billing.example",
		"http billing.example: answered 429 Too Many Requests":                                            "set per_second for the subject",
		"exec /opt/thumb: fork/exec /opt/thumb: permission denied":                                        "Make /opt/thumb executable",
		"exec /opt/thumb: exit status 1: write /tmp/x: no space left on device":                           "Free up disk space on the worker's machine.",
		"ERROR: canceling statement due to statement timeout (SQLSTATE 57014)":                            "Raise statement_timeout",
		"ERROR: temporary file size exceeds temp_file_limit (1024kB) (SQLSTATE 53400)":                    "Raise temp_file_limit",
		`ERROR: nextval: reached maximum value of sequence "orders_id_seq" (2147483647) (SQLSTATE 2200H)`: "Change sequence orders_id_seq and its column to bigint",
		"ERROR: permission denied for table orders (SQLSTATE 42501)":                                      "Grant the worker's role privileges on table orders.",
		"no handler for subject jobs.a":                                                                   "Add a handler for jobs.a to jetbox.yaml and restart",
		"no declared stream takes this subject: declare one in jetbox.yaml":                               "Add the subject to a stream in jetbox.yaml",
		"connect to Postgres: ValidateConnect failed: timeout: context deadline exceeded":                 "increase its pool size",
		"handler timeout after 30s: http billing.example: context deadline exceeded":                      "the handler's calls setting",
		"handler timeout after 30s: exec convert: signal: terminated":                                     "the handler's calls setting",
		"no such customer": "Fix the cause.",
	} {
		f := holdups.Facts{At: time.Now(), Activity: []holdups.Activity{{Subject: "jobs.a", Delays: holdups.Delays{Failing: holdups.Failing{Jobs: 3, Error: err}}}}}
		f.Outbox.Leader = "somebody" // otherwise a missing relay would be reported too
		if got := holdups.Find(f); len(got) != 1 || !strings.Contains(got[0].Next, want) {
			t.Errorf("%s: %+v, want %q", err, got, want)
		}
	}
}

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
