package migrations_test

import (
	"testing"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestLoadMessages_ReturnsTheRowsThatTheDaemonsOfSchema250Read(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	id := ask[uuid.UUID](t, db, `SELECT jetbox.uuidv7()`)
	must(t, db, `WITH attempts AS (
			INSERT INTO jetbox.failed_attempt (message_id, consumer, attempt, kind, error, failed_at, retry_at, retried_at) VALUES
				($1, 'w', -1, 'snoozed', '', now() - interval '3 hours', NULL, NULL),
				($1, 'w', 0, 'deferred', 'busy', now() - interval '1 hour', now() + interval '1 minute', now()),
				($1, 'w', 2, 'crashed', 'crash', now() - interval '2 hours', now() + interval '1 day', NULL)),
		answer AS (INSERT INTO jetbox.awaited (message_id, consumer, subject, attempt, until, early, error, is_final) VALUES ($1, 'w', 's', 1, now(), true, 'no', true)),
		cursor AS (INSERT INTO jetbox.kept_cursor VALUES ($1, 'w', 'page 2')),
		pause AS (INSERT INTO jetbox.subject_pause (pattern, key, holder, expression, until, actor) VALUES ('jobs.a', 'k', '', '.', now() + interval '1 hour', 'ada')),
		rule AS (INSERT INTO jetbox.subject (pattern, ordered) VALUES ('jobs.b', true))
		INSERT INTO jetbox.correction VALUES ($1, '{}', 'text/plain')`, id)
	const rowsSQL = `SELECT string_agg(concat_ws('|', kind, attempt, error, cursor, round(extract(epoch FROM failing_for) / 3600), pattern, key), E'\n')
		FROM jetbox.load_messages('w', ARRAY[$1::uuid], NULL, ARRAY[$1::uuid], '1 hour', NULL, NULL)`
	const want = `delayed|0|||0||
later|0|||24||
last crashed|2|crash||2||
crashes|1|||0||
snoozed|0|||0||
scheduled|2|||0||
retried|0|||0||
deferred|0|busy||1||
answered|0|no||0||
final|0|no||0||
cursor|0||page 2|0||
corrected|0|text/plain|{}|0||
pause|0|||0|jobs.a|k
rule|0|||0|jobs.b|`
	if got := ask[string](t, db, rowsSQL, id); got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
}
