package migrations_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/migrations"
)

// A restore sets the outbox's id sequence only after it has loaded the rows. A message that is inserted before the
// sequence is set gets an id that duplicates the id of a restored row, or is lower than it.
func TestAdoptOutbox_GivesMessagesOfTheTimeOfARestoreTheirPlace(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	for name, ids := range map[string]string{
		"the same ids":          `(1, 1, 5), (2, 2, 4), (1, 3, 3), (2, 4, 2), (3, 5, 1)`,
		"lower ids":             `(17000000, 1, 5), (17000001, 2, 4), (1, 3, 3), (2, 4, 2), (17000002, 5, 1)`,
		"ids ahead of the dump": `(1, 1, 5), (2, 2, 4), (1, 3, 3), (9, 4, 2), (3, 5, 1)`,
		"ids as always":         `(1, 1, 5), (2, 2, 4), (3, 3, 3), (4, 4, 2), (5, 5, 1)`,
		"a clock that jumped":   `(1, 1, 3), (2, 2, 9), (3, 3, 5), (4, 4, 8), (5, 5, 7)`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db := testenv.Database(t)
			must(t, db, `ALTER TABLE jetbox.outbox DISABLE TRIGGER check_message`) // a restore creates triggers last
			const insertSQL = `INSERT INTO jetbox.outbox (id, xid, subject, payload, created_at)
				SELECT id, %s, to_json(n), now() - ago * interval '1 minute' FROM (VALUES %s) AS v (id, n, ago) WHERE %s`
			must(t, db, fmt.Sprintf(insertSQL, `'3', 'jobs.a'`, ids, `n < 3`)) // these rows simulate the contents of the dump
			must(t, db, fmt.Sprintf(insertSQL, `pg_current_xact_id(), CASE n WHEN 3 THEN 'no subject' ELSE 'jobs.a' END`, ids, `n > 2 AND n <> 4`))
			// This message is inserted in a subtransaction.
			must(t, db, `DO $$ BEGIN `+fmt.Sprintf(insertSQL, `pg_current_xact_id(), 'jobs.a'`, ids, `n = 4`)+`; EXCEPTION WHEN division_by_zero THEN END $$`)
			must(t, db, `ALTER TABLE jetbox.outbox ENABLE TRIGGER check_message`)
			must(t, db, `SELECT setval('jetbox.outbox_id_seq', 3)`)
			must(t, db, `SELECT jetbox.adopt_outbox()`)
			must(t, db, `INSERT INTO jetbox.outbox (subject, payload) VALUES ('jobs.a', '6')`)
			var order string
			var distinct int
			if err := db.QueryRow(t.Context(), `SELECT string_agg(payload::text, ' ' ORDER BY id), count(DISTINCT id) FROM jetbox.outbox`).Scan(&order, &distinct); err != nil {
				t.Fatal(err)
			}
			if order != "1 2 3 4 5 6" || distinct != 6 {
				t.Errorf("the messages go in the order %s with %d ids", order, distinct)
			}
		})
	}
}

func TestAdoptOutbox_PutsWhatIsWrittenMeanwhileBehindAllOlderMessages(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	must(t, db, `INSERT INTO jetbox.outbox (xid, subject, payload, created_at) SELECT '3', 'jobs.a', to_json(n), now() - interval '1 hour' FROM generate_series(2, 5000) n`)
	// This message is inserted during the restore.
	must(t, db, `INSERT INTO jetbox.outbox (id, subject, payload, created_at) VALUES (0, 'jobs.a', '5001', now() - interval '1 minute')`)
	write := func(exec func(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error)) error {
		_, err := exec(t.Context(), `INSERT INTO jetbox.outbox (subject, payload) SELECT 'jobs.a', to_json(count(*) + 2) FROM jetbox.outbox`)
		return err
	}
	open, err := db.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if err := write(open.Exec); err != nil {
		t.Fatal(err)
	}
	adopted := make(chan struct{})
	var g errgroup.Group
	g.Go(func() error {
		defer close(adopted)
		_, err := db.Exec(t.Context(), `SELECT jetbox.adopt_outbox()`)
		return err
	})
	g.Go(func() error {
		time.Sleep(300 * time.Millisecond) // adopt_outbox waits for this transaction
		if err := open.Commit(t.Context()); err != nil {
			return err
		}
		for {
			select {
			case <-adopted:
				return nil
			default:
				if err := write(db.Exec); err != nil {
					return err
				}
			}
		}
	})
	if err := g.Wait(); err != nil {
		t.Fatal(err)
	}
	var inverted, double int
	if err := db.QueryRow(t.Context(), `SELECT count(*) FILTER (WHERE n < before), count(*) - count(DISTINCT id)
		FROM (SELECT id, payload::text::int AS n, lag(payload::text::int) OVER (ORDER BY id) AS before FROM jetbox.outbox) o`).Scan(&inverted, &double); err != nil {
		t.Fatal(err)
	}
	if inverted != 0 || double != 0 {
		t.Errorf("%d messages stand before older ones, %d ids are given twice", inverted, double)
	}
}

func TestAdoptOutbox_TellsScheduledMessagesApart(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	// Drop the primary key, as if a restore had failed to create it.
	must(t, db, `ALTER TABLE jetbox.scheduled DROP CONSTRAINT scheduled_pkey`)
	must(t, db, `INSERT INTO jetbox.scheduled (id, subject, payload, run_at) OVERRIDING SYSTEM VALUE VALUES (1, 'jobs.a', '1', now()), (1, 'jobs.a', '2', '2999-01-01'), (7, 'jobs.a', '3', '2999-01-01')`)
	must(t, db, `SELECT jetbox.adopt_outbox()`)
	must(t, db, `SELECT jetbox.schedule('jobs.a', '4', '2999-01-01')`)
	must(t, db, `SELECT jetbox.move_due(10)`)
	var n int
	if err := db.QueryRow(t.Context(), `SELECT count(*) FROM jetbox.scheduled`).Scan(&n); err != nil || n != 3 {
		t.Errorf("%d messages wait for their time, %v, want 3", n, err)
	}
}

// Only relays and workers create the inbox's partitions. Enqueuing must work without these partitions, because no relay
// or worker may have run for a long time.
func TestOutbox_TakesMessagesHoweverLongNoDaemonHasRun(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	must(t, db, `DO $$ DECLARE week date; BEGIN FOR week IN SELECT jetbox.inbox_weeks() LOOP
		EXECUTE format('DROP TABLE jetbox.inbox_%s', to_char(week, 'YYYYMMDD')); END LOOP; END $$`)
	for _, sql := range []string{
		`INSERT INTO jetbox.outbox (subject, payload) VALUES ('jobs.a', '1')`,
		`INSERT INTO jetbox.outbox (subject, payload, key, message_id) VALUES ('jobs.a', '1', 'k', jetbox.uuidv7())`,
		`INSERT INTO jetbox.outboxevent (id, aggregatetype, aggregateid, type, payload) VALUES (jetbox.uuidv7(), 'order', '1', 'placed', '1')`,
		`SELECT jetbox.schedule('jobs.a', '1', now(), message_id => jetbox.uuidv7())`,
		`SELECT jetbox.every('a', '@daily', 'jobs.a', '1')`,
		`SELECT jetbox.after(ARRAY[jetbox.enqueue('jobs.a', '1')], 'jobs.b')`,
	} {
		must(t, db, sql)
	}
}

func TestAdoptOutbox_AdvancesSequencesThatWereNotCopied(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	must(t, db, `INSERT INTO jetbox.operator_action (id, actor, action) OVERRIDING SYSTEM VALUE SELECT n, 'test', 'pause' FROM generate_series(1, 5) n`)
	must(t, db, `SELECT jetbox.adopt_outbox()`)
	if id := testenv.Value[int](t, db, `INSERT INTO jetbox.operator_action (actor, action) VALUES ('test', 'resume') RETURNING id`); id != 6 {
		t.Errorf("the next entry has the ID %d, want 6", id)
	}
}

func TestUp_AdvancesItsSequenceAfterLogicalReplication(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	must(t, db, `ALTER TABLE jetbox.migration ALTER id RESTART`)
	if _, err := migrations.Up(t.Context(), db.Config().ConnConfig); err != nil {
		t.Fatal(err)
	}
	if !ask[bool](t, db, `SELECT nextval(pg_get_serial_sequence('jetbox.migration', 'id')) > max(id) FROM jetbox.migration`) {
		t.Error("the next migration would get an ID that is already in use")
	}
}
