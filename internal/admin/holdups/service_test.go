package holdups_test

import (
	"strings"
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/internal/admin/holdups"
)

func TestFind_SaysWhatMendsAnError(t *testing.T) {
	t.Parallel()
	for err, want := range map[string]string{
		"http billing.example: answered 401 Unauthorized": "Renew the credentials that the worker sends to billing.example.",
		"http billing.example: answered 301 Moved Permanently: only redirects to the same host are followed, name the final URL, which is on https://pay.example": "" +
			"Write the new address, which is on https://pay.example, into jetbox.yaml",
		"http billing.example: answered 404 Not Found":                                                    "See whether billing.example still has the path",
		"http billing.example: answered 429 Too Many Requests":                                            "set per_second for the subject",
		"exec /opt/thumb: fork/exec /opt/thumb: permission denied":                                        "Make /opt/thumb executable",
		"exec /opt/thumb: exit status 1: write /tmp/x: no space left on device":                           "Make room on the disk of the worker.",
		"ERROR: canceling statement due to statement timeout (SQLSTATE 57014)":                            "Raise statement_timeout",
		"ERROR: temporary file size exceeds temp_file_limit (1024kB) (SQLSTATE 53400)":                    "Raise temp_file_limit",
		`ERROR: nextval: reached maximum value of sequence "orders_id_seq" (2147483647) (SQLSTATE 2200H)`: "Give the column of sequence orders_id_seq the type bigint",
		"ERROR: permission denied for table orders (SQLSTATE 42501)":                                      "Grant the worker's login the right to table orders.",
		"no handler for subject jobs.a":                                                                   "Give the worker a handler for jobs.a in jetbox.yaml, or",
		"no declared stream takes this subject: declare one in jetbox.yaml":                               "streams: [{name: JOBS, subjects: [jobs.>, orders.>]}]",
		"no such customer": "Correct the cause.",
	} {
		f := holdups.Facts{At: time.Now(), Failing: []holdups.Failing{{Consumer: "worker", Subjects: []string{"jobs.a"}, Error: err, Newest: err, Messages: 3}}}
		f.Outbox.Leader = "somebody" // without whom there is another hold-up
		if got := holdups.Find(f); len(got) != 1 || !strings.Contains(got[0].Next, want) {
			t.Errorf("%s: %+v, want %q", err, got, want)
		}
	}
}

func TestFind_TellsARefusedLoginFromANATSThatIsAway(t *testing.T) {
	t.Parallel()
	f := holdups.Facts{NATS: "connect to NATS at nats://nats: nats: Authorization Violation"}
	f.Outbox.Leader = "somebody"
	if got := holdups.Find(f); len(got) != 1 || got[0].What != "NATS refuses the login." || !strings.Contains(got[0].Next, "NATS_CREDS") {
		t.Errorf("%+v, want what gives a login", got)
	}
}
