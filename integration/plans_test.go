package integration_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/jetboxhq/jetbox/internal/host/process"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

const (
	// readsSQL counts the pages and the rows that have been read from jetbox's tables and their indexes. A bad query plan shows
	// up as a high count of either pages or rows.
	readsSQL = `
SELECT (SELECT sum(heap_blks_hit + heap_blks_read + coalesce(idx_blks_hit + idx_blks_read, 0)) FROM pg_statio_user_tables WHERE schemaname = 'jetbox')::bigint
	+ (SELECT sum(seq_tup_read) FROM pg_stat_user_tables WHERE schemaname = 'jetbox')::bigint
	+ (SELECT sum(idx_tup_read) FROM pg_stat_user_indexes WHERE schemaname = 'jetbox')::bigint`

	freezeStatisticsSQL = `
DO $$ DECLARE t regclass; BEGIN
	FOR t IN SELECT oid FROM pg_class WHERE relnamespace = 'jetbox'::regnamespace AND relkind = 'r' LOOP
		EXECUTE format('ALTER TABLE %s SET (autovacuum_enabled = off)', t);
	END LOOP;
END $$`

	// burstSQL enqueues $3 jobs on the subject $1, numbered from $2 + 1. If $4 is true, they have unique keys.
	burstSQL = `
INSERT INTO jetbox.outbox (subject, key, payload, unique_key)
SELECT $1, n % 2000, json_build_object('n', n), CASE WHEN $4 THEN n::text END FROM generate_series($2::int + 1, $2 + $3) n`

	// failTwiceSQL is a handler that fails the first two attempts at every tenth message.
	failTwiceSQL = `
CREATE OR REPLACE FUNCTION app.handle(m jetbox.message) RETURNS json LANGUAGE plpgsql AS $$
BEGIN
	IF m.subject LIKE '%.retried' AND m.attempt <= 2 AND (m.payload->>'n')::int % 10 = 0 THEN
		RAISE 'message % fails', m.payload->>'n';
	END IF;
	INSERT INTO app.effect VALUES ((m.payload->>'n')::int);
	RETURN NULL;
END $$`
)

// The queue tables are usually empty when autovacuum visits them, and full a moment later. Postgres then plans for an empty
// table, where every index has the same cost, and may choose an index that it has to scan completely for each message.
func TestPlans_ReadNoMoreAfterTheEmptyTablesWereVacuumed(t *testing.T) {
	t.Parallel()
	const burst = 5000
	for kind, rule := range map[string]string{
		"plain": "", "retried": "", "unique": "",
		"ordered": "ordered: true", "fair": "fair: true", "limited": "at_once: 100, per_second: 100000",
	} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			// This test needs its own Postgres server. On a shared one, another test's open transaction delays the cleanup of dead
			// index entries, which can quadruple the reads per message.
			_, db := testenv.MovingPostgres(t)
			l := newLabOn(t, db, testenv.NATSURL(t))
			l.exec(failTwiceSQL)
			l.exec(freezeStatisticsSQL)
			subject := l.prefix + "." + kind
			if rule != "" {
				rule = fmt.Sprintf("{subject: %s, %s}", subject, rule)
			}
			// Without the long grace, the first burst that takes five seconds would also pay for confirming all earlier bursts.
			l.write(fmt.Sprintf(`
relay: {confirm_grace: 1h}
streams: [{name: %[1]s, subjects: ["%[2]s"]}]
subjects: [%[3]s]
worker: {stream: %[1]s, retry_delay: 10ms, handlers: [{subject: %[2]s, sql: app.handle}]}`, l.stream, subject, rule))
			sent := 0
			readsPerMessage := func() int {
				before := l.count(readsSQL)
				relay := l.start("relay", fmt.Sprint("relay-", sent), testenv.NATSURL(t))
				l.address(relay)
				worker := l.start("worker", fmt.Sprint("worker-", sent), testenv.NATSURL(t))
				l.address(worker)
				l.exec(burstSQL, subject, sent, burst, kind == "unique")
				// Wait in steps, because the whole burst can outlast one wait on a busy machine.
				for range 5 {
					sent += burst / 5
					l.eventually(1, `SELECT (count(*) >= $1)::int FROM app.effect`, sent)
				}
				l.eventually(sent, `SELECT count(*) FROM app.effect`)
				l.stopAndFlushStatistics(worker, relay)
				return (l.count(readsSQL) - before) / burst
			}
			// Discard the first measurement, because lookups are cheaper while the inbox is empty.
			readsPerMessage()
			fresh := readsPerMessage()
			for _, maintenance := range []string{"VACUUM", "VACUUM FULL ANALYZE"} {
				l.exec(maintenance + ` jetbox.waiting, jetbox.waiting_line, jetbox.waiting_pace, jetbox.failed_attempt, jetbox.dead_letter, jetbox.running, jetbox.awaited`)
				reads := readsPerMessage()
				t.Logf("%d reads per message after %s, %d before", reads, maintenance, fresh)
				if reads > 2*fresh+10 {
					t.Errorf("after %s, a message takes %d reads instead of %d", maintenance, reads, fresh)
				}
			}
		})
	}
}

// A lookup that omits the partition key searches every weekly partition of the inbox, so it gets slower as the retention grows.
func TestPlans_SearchNoOldInboxPartitionForEachJob(t *testing.T) {
	t.Parallel()
	const jobsPerKind = 200
	l := newLab(t)
	l.exec(failTwiceSQL)
	l.exec(`CREATE TABLE jetbox.inbox_old PARTITION OF jetbox.inbox FOR VALUES FROM ('2020-01-06') TO ('2020-01-13');
		INSERT INTO jetbox.inbox (message_id, consumer, day, subject) SELECT jetbox.uuidv7_at('2020-01-07'), 'old', '2020-01-07', 'old' FROM generate_series(1, 20000);
		ANALYZE jetbox.inbox_old`)
	l.write(fmt.Sprintf(`
relay: {confirm_grace: 1s}
streams: [{name: %[1]s, subjects: ["%[2]s.*"]}]
subjects: [{subject: %[2]s.ordered, ordered: true}, {subject: %[2]s.limited, at_once: 100}]
worker: {stream: %[1]s, retry_delay: 10ms, handlers: [{subject: "%[2]s.*", sql: app.handle}]}`, l.stream, l.prefix))
	relay := l.start("relay", "relay", testenv.NATSURL(t))
	l.address(relay)
	worker := l.start("worker", "worker", testenv.NATSURL(t))
	l.address(worker)
	kinds := []string{"plain", "retried", "unique", "ordered", "limited"}
	for i, kind := range kinds {
		l.exec(burstSQL, l.prefix+"."+kind, i*jobsPerKind, jobsPerKind, kind == "unique")
	}
	l.eventually(len(kinds)*jobsPerKind, `SELECT count(*) FROM app.effect`)
	l.eventually(0, `SELECT count(*) FROM jetbox.relay_batch b JOIN jetbox.consumer c USING (stream) WHERE b.n > 0 AND b.seq > c.confirmed`)
	l.stopAndFlushStatistics(worker, relay)
	if n := l.count(`SELECT seq_tup_read + idx_scan FROM pg_stat_user_tables WHERE relname = 'inbox_old'`); n >= jobsPerKind {
		t.Errorf("%d jobs caused %d reads of an old partition", len(kinds)*jobsPerKind, n)
	}
}

// stopAndFlushStatistics stops the daemons and waits for their sessions to end, because a session flushes its statistics
// before it leaves pg_stat_activity.
func (l *lab) stopAndFlushStatistics(worker, relay *process.Process) {
	l.t.Helper()
	if err := errors.Join(worker.Stop(), relay.Stop()); err != nil {
		l.t.Fatal(err)
	}
	l.eventually(0, `SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND application_name LIKE 'jetbox %'`)
}
