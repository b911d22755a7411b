package main

import (
	"strings"
	"testing"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestScheduleMove_ChangesTheTimeAndKeepsTheID(t *testing.T) {
	t.Parallel()
	i := install(t, "")
	id := testenv.Value[string](t, i.db, `SELECT jetbox.schedule('jobs.a', '1', now() + interval '45 days')::text`)
	for to, wantSQL := range map[string]string{"2d": `now() + interval '48 hours'`, "2031-03-01T09:00:00+01:00": `'2031-03-01 08:00Z'`} {
		succeed(t, i.with(nil), "schedule", "move", id, to)
		if !testenv.Value[bool](t, i.db, `SELECT abs(extract(epoch FROM run_at - (`+wantSQL+`))) < 60 FROM jetbox.scheduled WHERE message_id = $1`, id) {
			t.Errorf("the message was not moved to %s", to)
		}
	}
	for want, args := range map[string][]string{"is not scheduled": {uuid.NewString(), "1h"}, "expected a duration": {id, "soon"}} {
		if code, _, stderr := invoke(t, i.with(nil), "schedule", "move", args[0], args[1]); code == exitOK || !strings.Contains(stderr, want) {
			t.Errorf("schedule move %v = %d %q, want %q", args, code, stderr, want)
		}
	}
}
