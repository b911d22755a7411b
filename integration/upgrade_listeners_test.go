package integration_test

import (
	"fmt"
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestUpgrade_KeepsListenersUntilTheyAreRemoved(t *testing.T) {
	t.Parallel()
	last, next := labsOfTwoVersions(t, "c0095a0") // this release stores listeners in schema 361
	broker := testenv.OwnNATS(t).URL()
	deploy := func(l *lab, name, consumer, listen string) (stop func()) {
		l.write(fmt.Sprintf("worker: {consumer: %s, handlers: [{subject: jobs.%[1]s, listen: [%s], exec: [cat]}]}", consumer, listen))
		worker := l.start("worker", name, broker)
		l.address(worker)
		return func() { l.end(worker) }
	}
	wantJobs := func(want int, when string) {
		t.Helper()
		if got := next.count(`SELECT count(*) FROM jetbox.publish('orders.placed', '1')`); got != want {
			t.Errorf("an event has %d jobs %s, want %d", got, when, want)
		}
	}
	last.write("")
	relay := last.start("relay", "last-relay", broker)
	last.address(relay)
	deploy(last, "last-mail", "mail", "orders.>")()
	deploy(last, "last-search", "search", "orders.>")()
	last.end(relay)

	next.verb("migrate", "up", "--config", "/dev/null")
	wantJobs(2, "after the migration")
	next.env = []string{"JETBOX_CONFIG="} // the programs that have only handlers must not keep a relay without a file from leading
	next.exec(`DELETE FROM jetbox.program WHERE NOT from_worker`)
	next.address(next.start("relay", "relay", broker))
	next.env = nil
	deploy(next, "mail", "mail", "")
	next.eventually(1, `SELECT count(*) FROM jetbox.inbox WHERE subject = 'jobs.mail'`)
	wantJobs(1, "after one handler was deployed without its listener")
	next.exec(`DELETE FROM jetbox.program WHERE name = 'search'`)
	wantJobs(0, "after the other program was retired")
}
