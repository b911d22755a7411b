package outbox_test

import (
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// publishFirst has a relay publish message 0, and ends it.
func (l *lab) publishFirst() {
	l.t.Helper()
	stop := l.relay()
	l.insert(0, 1)
	l.waitCaughtUp()
	stop()
}

// As a dump is restored into a cluster that had counted less, and passes its ledger.
func TestRelay_PublishesAllAgainInAnotherClusterThanItsLedger(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	l := newLab(t)
	l.publishFirst()
	l.exec(`UPDATE jetbox.relay_lease SET lineage = '1/' || split_part(lineage, '/', 2)`)
	l.exec(`UPDATE jetbox.outbox SET xid = '1000000000000'`)
	l.insert(1, 1)
	l.relay()
	testenv.Eventually(t, "both to be published", func() bool { return len(l.distinct()) == 2 && l.caughtUp() })
	if n := len(l.stored()); n != 3 {
		t.Errorf("the stream has %d messages, want the first one twice", n)
	}
	if !ask[bool](l, `SELECT lineage = jetbox.lineage() FROM jetbox.relay_lease`) {
		t.Error("the ledger is of another cluster still")
	}
}

func TestRelay_PublishesNothingAgainOnceItMayAskForItsCluster(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	l.publishFirst()
	l.exec(`UPDATE jetbox.relay_lease SET lineage = '/' || split_part(lineage, '/', 2)`)
	l.insert(1, 1)
	l.relay()
	l.waitCaughtUp()
	if n := len(l.stored()); n != 2 {
		t.Errorf("the stream has %d messages, want each once", n)
	}
}

// The broker remembers a message that the new primary never had. The application sends
// it once more.
func TestRelay_PublishesUnderNewIDsOnANewTimeline(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	l := newLab(t)
	l.publishFirst()
	l.exec(`UPDATE jetbox.relay_lease SET lineage = split_part(lineage, '/', 1) || '/00000000'`)
	l.exec(`INSERT INTO jetbox.outbox (message_id, subject, payload) SELECT message_id, subject, payload FROM jetbox.outbox`)
	l.relay()
	l.waitCaughtUp()
	if n, ids := len(l.stored()), l.distinct(); n != 2 || len(ids) != 1 {
		t.Errorf("the stream has %d messages of %d IDs, want the same one twice", n, len(ids))
	}
}
