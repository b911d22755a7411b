package partitions

import (
	"testing"
	"time"
)

const stuckRowsSQL = `SELECT coalesce(string_agg(o::text, ' ' ORDER BY id), '') FROM jetbox.outbox o WHERE subject = 'stuck'`

func (l *ringLab) stuckRows() (rows string) {
	l.t.Helper()
	if err := l.db.QueryRow(l.t.Context(), stuckRowsSQL).Scan(&rows); err != nil {
		l.t.Fatal(err)
	}
	return rows
}

// expireLap moves on to the next partition, and marks all messages as published so long ago that any retention has
// passed.
func (l *ringLab) expireLap() {
	l.t.Helper()
	l.publish(15 * 24 * time.Hour)
	l.nextChild()
}

func TestRing_StaysSmallAndKeepsAStragglerUnchangedForTenRetentions(t *testing.T) {
	t.Parallel()
	l := newRingLab(t)
	l.exec(`INSERT INTO jetbox.outbox (subject, key, headers, payload_bytes)
		SELECT 'stuck', 'k', '{"a": "b"}', string_agg(sha256(n::text::bytea), '') FROM generate_series(1, 1000) n`) // a payload that is large enough for TOAST
	before := l.stuckRows()
	for lap := range int64(40) { // a cycle lasts a quarter of the retention
		l.exec(`INSERT INTO jetbox.outbox (subject, payload) SELECT 'a', '1' FROM generate_series(1, 10)`)
		l.publish(2 * time.Hour)
		l.want(11, "only the straggler and the newest messages are left")
		l.tidy()
		l.insert()
		if last, err := NewestID(t.Context(), l.ring.conn); err != nil || Lap(last) != lap+1 {
			t.Fatalf("after cycle %d the partition ring is in cycle %d, %v: a straggler must not stop it", lap, Lap(last), err)
		}
		l.exec(`DELETE FROM jetbox.outbox WHERE id = (SELECT max(id) FROM jetbox.outbox)`)
	}
	if after := l.stuckRows(); after != before {
		t.Errorf("the straggler has changed from %.200s to %.200s", before, after)
	}
}

func TestRing_KeepsStragglersWhenItIsFull(t *testing.T) {
	t.Parallel()
	l := newRingLab(t)
	l.insert()
	l.exec(`INSERT INTO jetbox.outbox (subject, payload) VALUES ('stuck', '1')`)
	l.exec(`SELECT setval('jetbox.outbox_id_seq', (7 << 24) + (1 << 23))`)
	l.insert()
	l.publish(time.Second)
	l.want(2, "the oldest partition is needed, so only its straggler stays")
	if l.stuckRows() == "" {
		t.Error("the straggler is gone")
	}
}

func TestRing_RemovesAStragglerOnceItHasFinished(t *testing.T) {
	t.Parallel()
	l := newRingLab(t)
	l.exec(`INSERT INTO jetbox.outbox (subject, payload) VALUES ('a', '1'), ('stuck', '1')`)
	l.expireLap()
	l.want(1, "the straggler stays")
	l.exec(`UPDATE jetbox.outbox SET subject = 'finished'`)
	l.ring.visits[0].at = time.Now().Add(-time.Hour)
	l.want(0, "the partition is searched again after an hour")
}

func TestRing_TruncatesTheLastLapOfAnIdleOutboxAfterTwoWeeks(t *testing.T) {
	t.Parallel()
	l := newRingLab(t)
	l.insert()
	l.publish(13 * 24 * time.Hour)
	l.nextChild()
	l.tidy()
	l.want(1, "no later message was published")
	l.exec(`UPDATE jetbox.relay_batch SET published_at = now() - interval '15 days'`)
	l.want(0, "two weeks have passed")
}

func TestRing_SearchesALargePartitionInSteps(t *testing.T) {
	t.Parallel()
	l := newRingLab(t)
	l.exec(`ALTER TABLE jetbox.outbox_0 SET (fillfactor = 10)`)
	l.exec(`INSERT INTO jetbox.outbox (subject, payload)
		SELECT CASE WHEN n % 1000 = 0 THEN 'stuck' ELSE 'a' END, to_json(repeat('x', 500)) FROM generate_series(1, 5000) n`) // with this fillfactor, each row takes a page
	l.expireLap()
	if more, err := l.ring.Tidy(t.Context(), l.findStragglers); err != nil || !more {
		t.Errorf("Tidy returns %v, %v after one step, want more", more, err)
	}
	l.want(5, "the stragglers of every step stay")
}

func TestRing_LeavesAPartitionWithALargeBacklogAsItIs(t *testing.T) {
	t.Parallel()
	l := newRingLab(t)
	l.insert()
	l.exec(`INSERT INTO jetbox.outbox (subject, payload) SELECT 'stuck', '1' FROM generate_series(0, $1::int)`, maxStragglers)
	l.expireLap()
	l.tidy()
	l.want(maxStragglers+2, "writing the backlog back would block the relay for too long")
}

// A reader can see the partition with a snapshot that is older than the truncation. This happens if the reader takes
// its snapshot before it locks the table, which is true of a dump, and of any statement that reads the outbox through a
// function.
func TestRing_KeepsAStragglerVisibleToAnOlderSnapshot(t *testing.T) {
	t.Parallel()
	l := newRingLab(t)
	l.exec(`INSERT INTO jetbox.outbox (subject, payload) VALUES ('a', '1'), ('stuck', '1')`)
	l.expireLap()
	dump, err := l.db.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = dump.Rollback(t.Context()) }()
	if _, err := dump.Exec(t.Context(), `SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT 1`); err != nil {
		t.Fatal(err)
	}
	l.want(1, "only the straggler stays")
	var rows string
	if err := dump.QueryRow(t.Context(), stuckRowsSQL).Scan(&rows); err != nil || rows == "" {
		t.Errorf("the older snapshot finds no straggler: %v", err)
	}
}

func TestRing_WaitsForADumpThatHasTakenItsSnapshot(t *testing.T) {
	t.Parallel()
	l := newRingLab(t)
	l.exec(`INSERT INTO jetbox.outbox (subject, payload) VALUES ('a', '1'), ('stuck', '1')`)
	l.expireLap()
	dump, err := l.db.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = dump.Rollback(t.Context()) }()
	if _, err := dump.Exec(t.Context(), `SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SET LOCAL application_name = pg_dump; SELECT 1`); err != nil {
		t.Fatal(err)
	}
	l.want(2, "the dump needs both rows")
	if err := dump.Commit(t.Context()); err != nil {
		t.Fatal(err)
	}
	l.want(1, "only the straggler stays")
}

func TestRing_NeedsOnlyTheRelaysRoleToKeepAStraggler(t *testing.T) {
	t.Parallel()
	l := newRingLab(t)
	l.exec(`INSERT INTO jetbox.outbox (subject, headers, payload) VALUES ('a', NULL, '1'), ('stuck', '{"a": "b"}', to_json(repeat('x', 1000000)))`)
	l.expireLap()
	if _, err := l.ring.conn.Exec(t.Context(), `SET ROLE jetbox_relay`); err != nil {
		t.Fatal(err)
	}
	before := l.stuckRows()
	l.want(1, "only the straggler stays")
	if after := l.stuckRows(); after != before {
		t.Errorf("the straggler has changed from %s to %s", before, after)
	}
}
