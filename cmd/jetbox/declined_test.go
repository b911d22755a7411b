package main

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// Each kind of handler declines orders with a price of 1000 or more.
func TestWorker_ADeclinedJobIsDoneAndLeadsToAStepOfItsOwn(t *testing.T) {
	t.Parallel()
	endpoint := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var price int
		_, _ = fmt.Fscanf(r.Body, `{"price": %d}`, &price)
		if price >= 1000 {
			w.Header().Set("Jetbox-Declined", "true")
			w.WriteHeader(http.StatusPaymentRequired)
		}
		_, _ = fmt.Fprintf(w, `{"asked": %d}`, price)
	}))
	t.Cleanup(endpoint.Close)
	i := install(t, `
worker:
  handlers:
    - {subject: PREFIX.sql, sql: public.charge, then: PREFIX.yes, on_declined: PREFIX.no}
    - {subject: PREFIX.http, http: "`+endpoint.URL+`", then: PREFIX.yes, on_declined: PREFIX.no}
    - {subject: PREFIX.exec, exec: [sh, -c, 'read -r _ price; price=${price%\}}; echo "{\"asked\": $price}"; [ $price -lt 1000 ] || exit 3'], declined_codes: [3], then: PREFIX.yes, on_declined: PREFIX.no}
    - {subject: PREFIX.later, exec: [cat], answers: later, then: PREFIX.yes, on_declined: PREFIX.no}
    - {subject: PREFIX.without, sql: public.charge, then: PREFIX.yes}
    - {subject: PREFIX.*, exec: [cat]}
`)
	execute(t, i.db, `CREATE FUNCTION public.charge(m jetbox.message) RETURNS json LANGUAGE sql AS $$
		SELECT CASE WHEN (m.payload->>'price')::int < 1000 THEN json_build_object('asked', m.payload->'price') ELSE jetbox.declined(json_build_object('asked', m.payload->'price')) END $$`)
	for _, daemon := range []string{"relay", "worker"} {
		launch(t, i.with(vars{"HTTP_ADDR": "127.0.0.1:0"}), daemon)
	}
	execute(t, i.db, `WITH m AS (INSERT INTO jetbox.outbox (subject, payload)
			SELECT $1 || '.' || kind, ('{"price": ' || price || '}')::json FROM unnest('{sql,http,exec,later,without}'::text[]) kind, unnest('{5,1000}'::int[]) price RETURNING message_id)
		SELECT jetbox.after(array_agg(message_id), $1 || '.last', '{}') FROM m`, i.prefix)
	testenv.Eventually(t, "the messages that wait for an answer", func() bool { return one[int](t, i.db, `SELECT count(*) FROM jetbox.awaited`) == 2 })
	execute(t, i.db, `SELECT jetbox.answer(message_id, CASE payload->>'price' WHEN '5' THEN '{"asked": 5}' ELSE jetbox.declined('{"asked": 1000}') END) FROM jetbox.awaited`)

	testenv.Eventually(t, "the last message", func() bool {
		return one[int](t, i.db, `SELECT count(*) FROM jetbox.inbox WHERE subject = $1`, i.prefix+".last") == 1
	})
	if got := one[string](t, i.db, `SELECT result->'batch'->>'done' FROM jetbox.inbox WHERE subject = $1`, i.prefix+".last"); got != "10" {
		t.Errorf("%s of the 10 messages are done", got)
	}
	const followed = `SELECT count(*) FROM jetbox.inbox WHERE subject = $1 AND (result->>'asked')::int = $2`
	testenv.Eventually(t, "what follows", func() bool {
		return one[int](t, i.db, followed, i.prefix+".yes", 5) == 5 && one[int](t, i.db, followed, i.prefix+".no", 1000) == 4
	})
	if n := one[int](t, i.db, `SELECT count(*) FROM jetbox.inbox WHERE subject ~ '[.](yes|no)$'`); n != 9 {
		t.Errorf("%d messages followed, want 9", n)
	}
	if n := one[int](t, i.db, `SELECT (SELECT count(*) FROM jetbox.dead_letter) + (SELECT count(*) FROM jetbox.failed_attempt)`); n != 0 {
		t.Errorf("%d failures", n)
	}
	id := one[string](t, i.db, `SELECT message_id::text FROM jetbox.inbox WHERE subject = $1 AND ended_as = 'declined'`, i.prefix+".http")
	if _, stdout, _ := invoke(t, i.with(nil), "show", id); !strings.Contains(stdout, "is done, with a negative result (declined)") || !strings.Contains(stdout, `result {"asked":1000}`) {
		t.Errorf("show says %s, want done, the no and the result", stdout)
	}
}
