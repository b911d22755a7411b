package partitions

import (
	"context"
	"fmt"
	"log/slog"
	"strconv"
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/outbox/internal/relaytest"
)

func TestMain(m *testing.M) { testenv.Main(m) }

// ringLab is a ring without a relay: the test plays the relay's part.
type ringLab struct {
	t    *testing.T
	ring *Keeper
	db   database.DB
}

func newRingLab(t *testing.T) *ringLab {
	db := testenv.Database(t)
	l := &ringLab{t: t, db: db, ring: &Keeper{
		conn: relaytest.Connect(t, db), retention: time.Hour, log: slog.New(slog.DiscardHandler),
	}}
	l.exec(`INSERT INTO jetbox.relay_stream VALUES ('S', '')`)
	return l
}

func (l *ringLab) exec(sql string, args ...any) {
	l.t.Helper()
	if _, err := l.db.Exec(l.t.Context(), sql, args...); err != nil {
		l.t.Fatal(err)
	}
}

func (l *ringLab) insert() {
	l.t.Helper()
	l.exec(`INSERT INTO jetbox.outbox (subject, payload) VALUES ('a', '1')`)
}

// publish records everything visible as published, age ago.
func (l *ringLab) publish(age time.Duration) {
	l.t.Helper()
	l.exec(`INSERT INTO jetbox.relay_batch (stream, seq, epoch, snap, n, first_id, last_id, published_at)
		SELECT 'S', coalesce((SELECT max(seq) FROM jetbox.relay_batch), 0) + 1, 0, pg_current_snapshot(), 1,
			(SELECT max(id) FROM jetbox.outbox), (SELECT max(id) FROM jetbox.outbox), now() - $1::interval`, age)
}

func (l *ringLab) nextChild() {
	l.t.Helper()
	l.exec(`SELECT setval('jetbox.outbox_id_seq', ((last_value >> 24) + 1) << 24) FROM jetbox.outbox_id_seq`)
}

func (l *ringLab) tidy() {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(l.t.Context(), 30*time.Second)
	defer cancel()
	for more := true; more; {
		var err error
		if more, err = l.ring.Tidy(ctx, l.findStragglers); err != nil {
			l.t.Fatal(err)
		}
	}
}

// findStragglers treats the messages with the subject stuck as unfinished.
func (l *ringLab) findStragglers(ctx context.Context, child int64, from, to uint32) ([]Straggler, error) {
	return database.Collect[Straggler](ctx, l.db, "find stragglers", fmt.Sprintf(`SELECT id, xid, 100 AS bytes FROM jetbox.outbox_%d
		WHERE subject = 'stuck' AND ctid >= '(%d,0)' AND ctid < '(%d,0)'`, child, from, to))
}

// want checks how many messages the outbox holds. On a busy machine the ring may
// run out of time and leave a child for the next call, so want calls it again.
func (l *ringLab) want(rows int, why string) {
	l.t.Helper()
	testenv.Eventually(l.t, fmt.Sprintf("the outbox to hold %d messages: %s", rows, why), func() bool {
		var got int
		if err := l.db.QueryRow(l.t.Context(), `SELECT count(*) FROM jetbox.outbox`).Scan(&got); err != nil {
			l.t.Fatal(err)
		}
		if got > rows {
			l.tidy()
		}
		return got == rows
	})
}

func TestRing_EmptiesAChildOnlyWhenItIsSentAndOld(t *testing.T) {
	t.Parallel()
	l := newRingLab(t)
	l.insert()
	l.nextChild()
	l.insert()
	l.tidy()
	l.want(2, "nothing is published")
	l.publish(time.Minute)
	l.tidy()
	l.want(2, "published a minute ago, and kept for an hour")
	l.publish(2 * time.Hour)
	l.tidy()
	l.want(1, "the first child is published and old; the live one is never emptied")
}

// What a purge took can be published again only while the outbox has it.
func TestRing_KeepsWhatIsNotYetComparedWithTheInbox(t *testing.T) {
	t.Parallel()
	l := newRingLab(t)
	l.exec(`INSERT INTO jetbox.consumer (stream, name, confirmed) VALUES ('S', 'w', 0)`)
	l.insert()
	l.publish(2 * time.Hour)
	l.nextChild()
	l.insert()
	l.publish(2 * time.Hour)
	l.tidy()
	l.want(2, "the first batch is not confirmed")
	l.exec(`UPDATE jetbox.consumer SET confirmed = 1`)
	l.tidy()
	l.want(1, "all of the first child is confirmed")
}

func TestRing_EmptiesAChildThatEveryBacklogHasPassed(t *testing.T) {
	t.Parallel()
	l := newRingLab(t)
	l.insert()
	l.nextChild()
	l.insert()
	l.publish(2 * time.Hour)
	l.exec(`INSERT INTO jetbox.relay_stream VALUES ('T', 'a')`)
	const placeSQL = `INSERT INTO jetbox.relay_batch (stream, seq, epoch, snap, prev_snap, pos_id, n) SELECT 'T', $1, 0, pg_current_snapshot(), '1:1:', $2, 0`
	l.exec(placeSQL, 1, 0)
	l.tidy()
	l.want(2, "stream T has yet to walk through the first child")
	l.exec(placeSQL, 2, 1<<24)
	l.tidy()
	l.want(1, "stream T is in the second child")
}

func TestRing_KeepsTheRowOfALateWriterWithAnOldID(t *testing.T) {
	t.Parallel()
	l := newRingLab(t)
	late, err := l.db.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := late.Exec(t.Context(), `SELECT nextval('jetbox.outbox_id_seq')`); err != nil {
		t.Fatal(err)
	}
	l.insert()
	l.nextChild()
	l.insert()
	l.publish(2 * time.Hour)
	l.tidy()
	l.want(1, "the first child is published and old")
	if _, err := late.Exec(t.Context(), `INSERT INTO jetbox.outbox (id, subject, payload) VALUES (currval('jetbox.outbox_id_seq'), 'a', '1')`); err != nil {
		t.Fatal(err)
	}
	l.tidy() // it would time out if it waited for the writer, who commits only afterwards
	if err := late.Commit(t.Context()); err != nil {
		t.Fatal(err)
	}
	l.tidy()
	l.want(2, "the late row is not published")
	l.publish(2 * time.Hour)
	l.tidy()
	l.want(1, "now it is")
}

func TestRing_NeverMakesAnInsertWaitBehindAReader(t *testing.T) {
	t.Parallel()
	l := newRingLab(t)
	l.insert()
	l.nextChild()
	l.insert()
	l.publish(2 * time.Hour)
	reader, err := l.db.Begin(t.Context()) // as pg_dump does
	if err != nil {
		t.Fatal(err)
	}
	if _, err := reader.Exec(t.Context(), `LOCK TABLE jetbox.outbox IN ACCESS SHARE MODE`); err != nil {
		t.Fatal(err)
	}
	l.tidy()
	l.want(2, "a reader is in the way")
	l.insert()
	if err := reader.Rollback(t.Context()); err != nil {
		t.Fatal(err)
	}
	l.tidy()
	l.want(2, "the reader has gone")
}

func TestRing_MovesOnWhenItIsQuiet(t *testing.T) {
	t.Parallel()
	l := newRingLab(t)
	l.insert()
	l.publish(2 * time.Hour)
	l.tidy()
	l.want(1, "the only child is live")
	l.insert()
	l.publish(2 * time.Hour) // as time goes by
	l.tidy()
	l.want(1, "the sequence moved on, so the first child could be emptied")
}

func TestRing_GivesUpRetentionRatherThanGrowWithoutBound(t *testing.T) {
	t.Parallel()
	l := newRingLab(t)
	l.insert()
	for range children - 1 {
		l.nextChild()
	}
	l.exec(`SELECT setval('jetbox.outbox_id_seq', last_value + (1 << 23)) FROM jetbox.outbox_id_seq`)
	l.insert()
	l.tidy()
	l.want(2, "an unpublished message is never dropped")
	l.publish(time.Second)
	l.tidy()
	l.want(1, "the next child is about to be filled")
}

// A producer may draw as many ids as it likes, and insert nothing.
func TestRing_KeepsItsHistoryWhenOnlyTheSequenceHasJumped(t *testing.T) {
	t.Parallel()
	l := newRingLab(t)
	l.ring.crowd = crowd
	l.insert()
	for range children - 1 {
		l.nextChild()
	}
	l.exec(`SELECT setval('jetbox.outbox_id_seq', last_value + (1 << 23)) FROM jetbox.outbox_id_seq`)
	l.insert()
	l.publish(time.Second)
	l.tidy()
	l.want(2, "one message is no crowd")
}

func TestRing_PrunesTheLedgerButNotItsNewestRow(t *testing.T) {
	t.Parallel()
	l := newRingLab(t)
	for range 3 {
		l.insert()
		l.publish(3 * time.Hour)
	}
	l.exec(`INSERT INTO jetbox.relay_batch (stream, seq, epoch, snap, n) SELECT 'BUSY', seq, 0, '1:1:', 0 FROM generate_series(1, 50001) seq`)
	l.tidy()
	var n, newest int
	if err := l.db.QueryRow(t.Context(), `SELECT count(*), max(seq) FROM jetbox.relay_batch WHERE stream = 'S'`).Scan(&n, &newest); err != nil {
		t.Fatal(err)
	}
	if n != 1 || newest != 3 {
		t.Errorf("ledger keeps %d rows up to %d, want only the newest, 3", n, newest)
	}
}

// fill adds some 270 pages of messages.
func (l *ringLab) fill() {
	l.t.Helper()
	l.exec(`INSERT INTO jetbox.outbox (subject, payload) SELECT 'a', '1' FROM generate_series(1, 20000)`)
}

func TestCoverage_GoesOnWithEachChildUntilAllIsCovered(t *testing.T) {
	t.Parallel()
	l := newRingLab(t)
	l.fill()
	l.nextChild()
	l.fill()
	var c Coverage
	for more := true; more; {
		var err error
		if more, err = c.Extend(t.Context(), l.ring.conn); err != nil {
			t.Fatal(err)
		}
	}
	for child := range 2 { // the end of each is left
		var ranges int
		err := l.db.QueryRow(t.Context(), `SELECT brin_summarize_new_values('jetbox.outbox_`+strconv.Itoa(child)+`_brin')`).Scan(&ranges)
		if err != nil || ranges > 5 {
			t.Errorf("child %d has %d ranges without cover, %v", child, ranges, err)
		}
	}
}

func TestCoverage_GoesBackWhereTheChildHasShrunk(t *testing.T) {
	t.Parallel()
	l := newRingLab(t)
	var c Coverage
	for range 2 {
		l.fill()
		if _, err := c.Extend(t.Context(), l.ring.conn); err != nil {
			t.Fatal(err)
		}
		if c.block == 0 {
			t.Error("nothing is covered")
		}
		l.exec(`TRUNCATE jetbox.outbox`)
		if _, err := c.Extend(t.Context(), l.ring.conn); err != nil || c.block != 0 {
			t.Errorf("the coverage of nothing is at block %d, %v", c.block, err)
		}
	}
}

func TestCoverage_DoesNotWaitForAVacuum(t *testing.T) {
	t.Parallel()
	l := newRingLab(t)
	l.fill()
	vacuum, err := l.db.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := vacuum.Exec(t.Context(), `LOCK TABLE jetbox.outbox_0 IN SHARE UPDATE EXCLUSIVE MODE`); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	var c Coverage
	if more, err := c.Extend(ctx, l.ring.conn); more || err != nil || c.block != 0 {
		t.Errorf("extend beside a vacuum = %v, %v, at block %d", more, err, c.block)
	}
	if err := vacuum.Rollback(t.Context()); err != nil {
		t.Fatal(err)
	}
	if more, err := c.Extend(ctx, l.ring.conn); !more || err != nil || c.block == 0 {
		t.Errorf("extend after the vacuum = %v, %v, at block %d", more, err, c.block)
	}
}
