package api_test

import (
	"strings"
	"testing"

	"github.com/jetboxhq/jetbox/internal/admin/api"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestLists_PreviewPayloadsOnlyForClientsThatMayReadThem(t *testing.T) {
	t.Parallel()
	for _, hide := range []bool{false, true} {
		s := serve(t, api.Config{HidePayloads: hide})
		s.execute(`INSERT INTO jetbox.dead_letter (message_id, consumer, subject, payload, reason) VALUES (jetbox.uuidv7(), 'worker', 'jobs.a', '"secret"', 'no')`)
		conn := s.operator()
		for _, scope := range []string{api.ScopeRead, api.ScopeOperate} {
			token := "Authorization: Bearer " + s.token(conn, scope, scope, 0)
			for _, path := range []string{"/jobs", "/dead"} {
				a := s.do("GET", path, "", token)
				if want := !hide && scope == api.ScopeOperate; a.code != 200 || !strings.Contains(a.body, "jobs.a") || strings.Contains(a.body, "secret") != want {
					t.Errorf("GET %s with scope %s, hidden %t = %d %s, want a preview: %t", path, scope, hide, a.code, a.body, want)
				}
			}
		}
	}
}

func TestErrors_ListsGroups(t *testing.T) {
	t.Parallel()
	s := open(t)
	s.bury(s.post(job))
	s.execute(`INSERT INTO jetbox.failed_attempt (message_id, consumer, attempt, error, error_type, retry_at)
		SELECT id, 'worker', 1, 'no order ' || n, 'KeyError', now() + interval '1 hour' FROM unnest(ARRAY[$1, $2]::uuid[]) WITH ORDINALITY k (id, n)`, s.post(job), s.post(job))
	a := s.do("GET", "/jobs/errors", "")
	for _, want := range []string{`"state":"retrying"`, `"type":"KeyError","message":"no order 2","jobs":2`, `"state":"dead"`} {
		if a.code != 200 || !strings.Contains(a.body, want) {
			t.Errorf("GET = %d %s, want %s", a.code, a.body, want)
		}
	}
}

func TestErrors_IncludeFinishedJobsOnlyForAPeriod(t *testing.T) {
	t.Parallel()
	s := open(t)
	id := s.post(job)
	s.execute(`SELECT jetbox.fail('worker', $1, 'jobs.a', 'no luck', '1', '{}'), jetbox.claim('worker', $1, 'jobs.a')`, id)
	for path, want := range map[string]bool{
		"/jobs/" + id: true, "/jobs/errors?since=2020-01-01T00:00:00Z": true, "/jobs/errors?until=2020-01-01T00:00:00Z": false, "/jobs/errors": false,
	} {
		if a := s.do("GET", path, ""); a.code != 200 || strings.Contains(a.body, "no luck") != want {
			t.Errorf("GET %s = %d %s, want the error: %t", path, a.code, a.body, want)
		}
	}
}

func TestCreate_SetsOrRefusesAnExpiryTime(t *testing.T) {
	t.Parallel()
	s := open(t)
	s.post(`{"subject": "jobs.a", "payload": 1, "expires_at": "2030-01-31T10:00:00+01:00"}`)
	if got := testenv.Value[string](t, s.db, `SELECT headers ->> 'Job-Expires-At' FROM jetbox.outbox`); got != "2030-01-31T09:00:00Z" {
		t.Errorf("the header is %q, want the time in UTC", got)
	}
	for _, fields := range []string{`"expires_at": "tomorrow"`, `"expires_at": "2030-01-31T09:00:00Z", "unique_key": "u"`} {
		if a := s.do("POST", "/jobs", `{"subject": "jobs.a", "payload": 1, `+fields+`}`); a.code/100 != 4 || !strings.Contains(a.body, "expire") {
			t.Errorf("POST with %s = %d %s, want a refusal", fields, a.code, a.body)
		}
	}
}

func TestCorrect_RedrivesOnlyADeadLetterAndOnlyWithJSON(t *testing.T) {
	t.Parallel()
	s := open(t)
	id := s.post(job)
	s.bury(id)
	s.execute(`UPDATE jetbox.dead_letter SET payload = NULL, payload_bytes = 'x', content_type = 'image/png'`)
	for _, try := range []struct {
		body string
		code int
	}{{`{"to": `, 400}, {`{"to": "ada"}`, 202}, {`{"to": "bob"}`, 404}} {
		if a := s.do("POST", "/dead/"+id+"/correct", try.body); a.code != try.code {
			t.Errorf("POST %s = %d %s, want %d", try.body, a.code, a.body, try.code)
		}
	}
	if n := s.count(`SELECT count(*) FROM jetbox.outbox WHERE resend AND message_id = $1 AND payload ->> 'to' = 'ada' AND content_type IS NULL`, id); n != 1 {
		t.Errorf("%d rows have the new payload as JSON, want 1", n)
	}
}
