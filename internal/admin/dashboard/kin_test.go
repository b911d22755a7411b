package dashboard_test

import (
	"strings"
	"testing"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestDashboard_LeadsFromAMemberOfABatchToItsLastMessageWhichSaysHowFarItIs(t *testing.T) {
	t.Parallel()
	i := install(t)
	i.relay()
	last := query[uuid.UUID](i, `
		WITH members AS (INSERT INTO jetbox.outbox (subject, payload) SELECT 'jobs.invoice', '1' FROM generate_series(1, 4) RETURNING message_id)
		SELECT jetbox.after(array_agg(message_id), 'jobs.report') FROM members`)
	member := query[uuid.UUID](i, `SELECT message_id FROM jetbox.outbox ORDER BY id LIMIT 1`)
	i.exec(`SELECT jetbox.claim('worker', $1, 'jobs.invoice')`, member.String())
	says := func(path string, want ...string) {
		t.Helper()
		for _, text := range want {
			testenv.Eventually(t, path+" to say "+text, func() bool { return strings.Contains(i.request("GET", path, nil).body, text) })
		}
	}
	says("/messages/"+last.String(), "jobs.report", "Waiting for 3 of the 4 jobs of its batch", `<progress value="25" max="100"`, "1 of 4 finished")
	says("/messages/"+member.String(), "Member of", `<a href="`+last.String()+`">the batch that precedes jobs.report</a>`)
}
