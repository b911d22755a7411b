package migrations_test

import (
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// An INSERT implicitly converts jsonb to json, and a number to text. The SQL functions of jetbox must accept arguments
// of the same types as an INSERT does.
func TestFunctions_TakeTheTypesThatAnInsertTakes(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	db := testenv.Database(t)
	must(t, db, `CREATE TABLE customer AS SELECT 7::bigint AS id, 'Ada'::varchar(20) AS name, '01890a5d-ac96-474b-bcce-b302099a8057'::uuid AS uid`)
	for call, want := range map[string]string{
		`enqueue('jobs.a', '{"n":  1}')`:                                                            `{"n":  1} -`,
		`enqueue('jobs.a', '{"n":  1}', 'k', '{"a": "b"}')`:                                         `{"n":  1} k`,
		`enqueue('jobs.a', '{"n":  1}', key => id)`:                                                 `{"n":  1} 7`,
		`enqueue('jobs.a', '{"n":  1}', name)`:                                                      `{"n":  1} Ada`,
		`enqueue('jobs.' || name, '{"n":  1}', uid)`:                                                `{"n":  1} 01890a5d-ac96-474b-bcce-b302099a8057`,
		`enqueue('jobs.a', json_build_object('n', 1), key => id)`:                                   `{"n" : 1} 7`,
		`enqueue('jobs.a', jsonb_build_object('n', 1))`:                                             `{"n": 1} -`,
		`enqueue('jobs.a', to_jsonb(1), key => id, headers => jsonb_build_object('a', 'b'))`:        `1 7`,
		`enqueue('jobs.a', '1', key => 'k', headers => jsonb_build_object('a', 'b'))`:               `1 k`,
		`enqueue(payload => to_jsonb(name), subject => 'jobs.a', unique_key => 'u', wait => '1 s')`: `"Ada" -`,
		`schedule('jobs.a', '1')`:                                                                   `1 -`,
		`schedule('jobs.a', '1', now() + interval '1 hour', 'k')`:                                   `1 k`,
		`schedule('jobs.a', '1', '2999-01-01', id)`:                                                 `1 7`,
		`schedule('jobs.a', jsonb_build_object('n', 1), now() + interval '1 hour', key => id)`:      `{"n": 1} 7`,
		`every('a', '@daily', 'jobs.a', jsonb_build_object('n', 1), key => id, overlap => 'queue')`: `{"n": 1} 7`,
		`after('{}', 'jobs.a', jsonb_build_object('n', 1), key => id)`:                              `{"n": 1} 7`,
		`after('{}', 'jobs.a', '{"n":  1}', 'k')`:                                                   `{"n":  1} k`,
		`every('a', '@daily', 'jobs.a', '{"n":  1}', 'Europe/Berlin', 'k')`:                         `{"n":  1} k`,
	} {
		must(t, db, `DELETE FROM jetbox.outbox`)
		must(t, db, `DELETE FROM jetbox.scheduled`)
		must(t, db, `DELETE FROM jetbox.repeat`)
		must(t, db, `DELETE FROM jetbox.batch`)
		must(t, db, `SELECT jetbox.`+call+` FROM customer`)
		var got string
		if err := db.QueryRow(t.Context(), `SELECT payload || ' ' || coalesce(key, '-') FROM (
			SELECT payload, key FROM jetbox.outbox UNION ALL SELECT payload, key FROM jetbox.scheduled UNION ALL SELECT payload, key FROM jetbox.repeat
			UNION ALL SELECT payload, key FROM jetbox.batch) m`).Scan(&got); err != nil || got != want {
			t.Errorf("%s has sent %s, %v, want %s", call, got, err, want)
		}
	}
}

// Drivers ask Postgres for the types of a statement's parameters. Postgres must report a payload parameter as json,
// because some drivers rely on that type to encode the value as JSON.
func TestFunctions_LeaveTheTypesOfOpenParametersAsTheyWere(t *testing.T) {
	t.Parallel()
	conn, err := testenv.Database(t).Acquire(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Release()
	must(t, conn, `PREPARE p1 AS SELECT jetbox.enqueue($1, $2, key => $3, headers => $4)`)
	must(t, conn, `PREPARE p2 AS SELECT jetbox.schedule($1, $2, $3, $4)`)
	must(t, conn, `PREPARE p3 AS SELECT jetbox.every($1, $2, $3, $4, key => $5)`)
	must(t, conn, `PREPARE p4 AS SELECT jetbox.after($1, $2, $3, $4)`)
	for name, want := range map[string]string{
		"p1": "{text,json,text,json}", "p2": `{text,json,"timestamp with time zone",text}`, "p3": "{text,text,text,json,text}",
		"p4": "{uuid[],text,json,text}",
	} {
		var got string
		if err := conn.QueryRow(t.Context(), `SELECT parameter_types::text FROM pg_prepared_statements WHERE name = $1`, name).Scan(&got); err != nil || got != want {
			t.Errorf("%s has %s, %v, want %s", name, got, err, want)
		}
	}
}
