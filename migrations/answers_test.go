package migrations_test

import (
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// The outbox has no B-tree on message_id, so without jetbox.answer_hint each answer could scan the whole backlog.
func TestAnswer_FindsTheJobsOfABacklogInAFewPages(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	must(t, db, `INSERT INTO jetbox.outbox (subject, payload) SELECT 'jobs.' || n, to_json(repeat('x', 100)) FROM generate_series(1, 5000) n`)
	ids := ask[[]string](t, db, `SELECT array_agg(message_id::text ORDER BY id) FROM jetbox.outbox`)
	session, err := db.Acquire(t.Context()) // a session remembers where it found the previous job
	if err != nil {
		t.Fatal(err)
	}
	defer session.Release()
	find := func(i int) string { return `SELECT jetbox.answered_subject('` + ids[i] + `')` }
	readsOf(t, session, find(3000))
	for i := 3020; i < 3400; i += 20 {
		if reads := readsOf(t, session, find(i)); reads > 40 {
			t.Errorf("finding job %d reads %d pages", i, reads)
		}
	}
	for i, want := range map[int]string{0: "jobs.1", 2000: "jobs.2001", 4999: "jobs.5000"} {
		if got := ask[string](t, db, find(i)); got != want {
			t.Errorf("job %d, which is far from the previous answer, has the subject %s, want %s", i, got, want)
		}
	}
}
