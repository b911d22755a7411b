package migrations_test

import (
	"strings"
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestMerge_NeverChangesTheOrderOfAnOrderedKey(t *testing.T) {
	t.Parallel()
	// Each job is a unique key followed by a key. The unique key "-" means none.
	for jobs, want := range map[string]string{
		"a1 b1 a1":          "a1 b1 a1",
		"a1 a1 b1 b1 a1 a1": "a1 b1 a1",
		"a1 -1 a1":          "a1 -1 a1",
		"a1 b2 a1":          "a1 b2",
		"a1 b2 a2":          "a1 b2 a2",
		"a b a":             "a b",
	} {
		t.Run(jobs, func(t *testing.T) {
			t.Parallel()
			db := testenv.Database(t)
			must(t, db, `INSERT INTO jetbox.subject (pattern, ordered) VALUES ('jobs.a', true)`)
			for _, together := range []bool{false, true} {
				for job := range strings.FieldsSeq(jobs) {
					if job[0] == '-' {
						wait(t, db, "jobs.a", job[1:], "due_at", "now()")
					} else {
						wait(t, db, "jobs.a", job[1:], "unique_key", "'"+job[:1]+"'")
					}
					must(t, db, `SELECT jetbox.merge_waiting() WHERE NOT $1`, together)
				}
				must(t, db, `SELECT jetbox.merge_waiting()`)
				if got := ask[string](t, db, `WITH w AS (DELETE FROM jetbox.waiting RETURNING *) SELECT string_agg(coalesce(unique_key, '-') || line, ' ' ORDER BY id) FROM w`); got != want {
					t.Errorf("the waiting jobs are %s, want %s (arrived together: %t)", got, want, together)
				}
			}
		})
	}
}

func TestMoveDue_ReleasesNoUniqueJobOfAnOrderedKeyEarly(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	must(t, db, `INSERT INTO jetbox.subject (pattern, ordered) VALUES ('jobs.ordered', true);
		INSERT INTO jetbox.scheduled (subject, key, payload, unique_key, run_at)
		SELECT s, 'k', '1', 'u', now() + days * interval '1 day' FROM unnest('{jobs.ordered,jobs.plain}'::text[]) s, unnest('{0,45}'::int[]) days ORDER BY days`)
	must(t, db, `SELECT jetbox.move_due(10)`)
	if got := ask[string](t, db, `SELECT string_agg(subject, ' ') FROM jetbox.scheduled`); got != "jobs.ordered" {
		t.Errorf("the jobs that are still scheduled are %q, want the later ordered one", got)
	}
}
