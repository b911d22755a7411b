package main

import (
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// Users often give jetbox the same URL as their application, including its driver options.
func TestDaemons_WorkWithAnyDriverOptionsInTheURL(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	for _, options := range []string{
		"default_query_exec_mode=exec",
		"default_query_exec_mode=simple_protocol&description_cache_capacity=0",
		"statement_cache_capacity=0&client_encoding=LATIN1",
	} {
		t.Run(options, func(t *testing.T) {
			t.Parallel()
			i := install(t, "worker: {handlers: [{subject: PREFIX.>, sql: public.work}]}")
			execute(t, i.db, `CREATE FUNCTION work(m jetbox.message) RETURNS json LANGUAGE sql AS 'SELECT m.payload'`)
			// Make the outbox ids eight digits long. Such an id takes eight bytes in both text and binary format, so its length
			// does not reveal which format the driver has used.
			execute(t, i.db, `SELECT setval('jetbox.outbox_id_seq', 16777216)`)
			execute(t, i.db, `INSERT INTO jetbox.subject (pattern, ordered) VALUES ($1, true)`, i.prefix+".ordered")
			execute(t, i.db, `INSERT INTO jetbox.outbox (subject, key, payload)
				SELECT $1 || s, 'k', '"é"' FROM unnest('{.plain,.ordered}'::text[]) s, generate_series(1, 5)`, i.prefix)
			v := i.with(vars{"DATABASE_URL": i.vars["DATABASE_URL"] + "&" + options})
			launch(t, v, "relay")
			launch(t, v, "worker")
			testenv.Eventually(t, "each message to be done under its own ID", func() bool {
				return one[int](t, i.db, `SELECT count(*) FROM jetbox.inbox WHERE result::text = '"é"' AND message_id IN (SELECT message_id FROM jetbox.outbox)`) == 10
			})
			id := one[string](t, i.db, `SELECT message_id::text FROM jetbox.inbox LIMIT 1`)
			for _, args := range [][]string{{"migrate", "up"}, {"status"}, {"show", id}, {"retry", id}, {"send", i.prefix + ".plain", "1", "--wait", "50s"}} {
				if code, _, stderr := invoke(t, v, args...); code != exitOK {
					t.Errorf("jetbox %v exits with %d: %s", args, code, stderr)
				}
			}
		})
	}
}
