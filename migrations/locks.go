package migrations

import (
	"fmt"
	"regexp"
	"strings"
)

// lockTablesSQL is a PL/pgSQL block that takes all the table locks of a migration step before the step changes anything.
// Its parameter is a query for the names of the relations, and for whether each lock must also block readers.
//
// The application queues behind a migration that holds or awaits a lock, so all locks of an attempt share one deadline.
// A waiting session checks for a deadlock once, after deadlock_timeout, and aborts its own transaction if it finds one.
// The deadline is earlier than any such check, so the migration is always the one that gives up.
//
// After a failed attempt, the relation that was in use is locked first. That converges on the order in which other
// transactions take their locks. Most attempts are short, and some are longer, for tables that are always in use.
const lockTablesSQL = `DECLARE
	give_up CONSTANT timestamptz := clock_timestamp() + interval '60 seconds';
	check_after CONSTANT interval := current_setting('deadlock_timeout');
	budget interval := '40 ms';
	wanted oid[];
	exclusive oid[];
	target oid;
	attempt_ends timestamptz;
	remaining_ms int;
BEGIN
	SELECT array_agg(id ORDER BY is_table, id), array_agg(id) FILTER (WHERE alone) INTO wanted, exclusive FROM (
		SELECT c.oid, c.relkind <> 'v', bool_or(named.alone) FROM (%s) AS named (name, alone)
		LEFT JOIN pg_index i ON i.indexrelid = to_regclass(named.name), coalesce(i.indrelid, to_regclass(named.name)) AS parent
		JOIN pg_class c ON c.oid = ANY (parent || ARRAY(SELECT inhrelid FROM pg_inherits WHERE inhparent = parent))
		WHERE c.relkind IN ('r', 'p', 'v') GROUP BY 1, 2) AS relations (id, is_table, alone);
	WHILE wanted IS NOT NULL LOOP
		BEGIN
			SELECT least(clock_timestamp() + budget, least(clock_timestamp(), min(waitstart)) + 0.8 * check_after) INTO attempt_ends
			FROM pg_locks WHERE waitstart > clock_timestamp() - 1.2 * check_after
				AND pid IN (SELECT pid FROM pg_locks JOIN pg_database d ON d.oid = database WHERE datname = current_database());
			FOREACH target IN ARRAY wanted LOOP
				remaining_ms := 1000 * extract(epoch FROM attempt_ends - clock_timestamp());
				IF remaining_ms < 1 THEN
					RAISE lock_not_available;
				END IF;
				PERFORM set_config('lock_timeout', remaining_ms::text, true);
				-- LOCK TABLE would also lock the tables of a view, whereas assigning its present owner locks only the view.
				EXECUTE coalesce((SELECT CASE WHEN relkind = 'v' THEN format('ALTER VIEW %%s OWNER TO %%s', target::regclass, relowner::regrole)
					WHEN target = ANY (exclusive) THEN format('LOCK TABLE ONLY %%s', target::regclass)
					ELSE format('LOCK TABLE ONLY %%s IN SHARE ROW EXCLUSIVE MODE', target::regclass) END FROM pg_class WHERE oid = target), 'SELECT');
			END LOOP;
			EXIT;
		EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
			IF clock_timestamp() > give_up THEN
				RAISE;
			END IF;
			wanted := target || array_remove(wanted, target);
			PERFORM pg_sleep_for(2 * budget);
			budget := CASE WHEN budget < '500 ms' THEN 2 * budget ELSE '40 ms' END;
		END;
	END LOOP;
	` + impatientSQL + ` -- for any other lock; the whole step is then retried
END`

// impatientSQL makes a transaction fail if it has to wait more than 10 ms for a lock.
const impatientSQL = `SET LOCAL lock_timeout = '10ms';`

// lockingStatement matches the start of a statement that locks existing relations. The first group captures the names of relations that
// it locks exclusively, and the second captures the name of a table that can still be read. Statements must begin in the first column,
// which excludes the bodies of functions.
var lockingStatement = regexp.MustCompile(`(?m)^(?:(?:ALTER|DROP|LOCK|TRUNCATE|CREATE OR REPLACE) (?:TABLE |VIEW |INDEX )?(?:IF EXISTS )?(?:ONLY )?|` +
	`DROP TRIGGER [^;]*? ON )(jetbox\.\w+(?:,\s+jetbox\.\w+)*)|` +
	`(?:^CREATE (?:OR REPLACE |UNIQUE )?(?:CONSTRAINT )?(?:INDEX|TRIGGER) [^;]*?\sON (?:ONLY )?|\bREFERENCES )(jetbox\.\w+)`)

// neededLocks returns a VALUES row for each relation that the statements in sql lock. The row's last column is the argument "needed",
// an SQL condition that says whether these statements will run.
func neededLocks(sql, needed string) (rows []string) {
	for _, m := range lockingStatement.FindAllStringSubmatch(sql, -1) {
		for name := range strings.SplitSeq(m[1]+m[2], ",") {
			rows = append(rows, fmt.Sprintf("('%s', %t, %s)", strings.TrimSpace(name), m[1] != "", needed))
		}
	}
	return rows
}

// lockBlock returns the PL/pgSQL block that takes the locks in rows, which come from neededLocks.
func lockBlock(rows []string) string {
	rows = append([]string{"(NULL, false, false)"}, rows...) // VALUES cannot be empty
	return fmt.Sprintf(lockTablesSQL, "SELECT column1, column2 FROM (VALUES "+strings.Join(rows, ",\n\t\t\t")+") AS needed WHERE column3")
}

// lockFor returns the statement that has to precede sql in its transaction.
func lockFor(sql string) string {
	return "DO $locks$ " + lockBlock(neededLocks(sql, "true")) + " $locks$;\n"
}

// lockAllSQL locks every table and view in the schema.
var lockAllSQL = "DO $locks$ " + fmt.Sprintf(lockTablesSQL,
	"SELECT oid::regclass::text, true FROM pg_class WHERE relnamespace = to_regnamespace('jetbox')") + " $locks$"

// migratorLock is the ID of the advisory lock that serializes migrators.
const migratorLock = `hashtext('jetbox.migrations')`
