package turns

import (
	"sync/atomic"
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestGiver_UpdatesThePublishersRulesAfterAChange(t *testing.T) {
	t.Parallel()
	conn, err := testenv.Database(t).Acquire(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Release()
	g := Giver{conn: conn.Conn(), Rules: new(atomic.Pointer[[]string])}
	for _, step := range []struct{ change, want string }{
		{`INSERT INTO jetbox.subject (pattern, ordered) VALUES ('jobs.a', true)`, "jobs.a key"},
		{`DELETE FROM jetbox.subject`, ""},
	} {
		if _, err := conn.Exec(t.Context(), step.change); err != nil {
			t.Fatal(err)
		}
		if _, _, _, err := g.give(t.Context()); err != nil {
			t.Fatal(err)
		}
		if rules := g.Rules.Load(); rules == nil || RuleFor(*rules, "jobs.a") != step.want {
			t.Errorf("after %s, the rules are %v, want %q", step.change, rules, step.want)
		}
	}
}
