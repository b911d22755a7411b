package migrations_test

import (
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestMissingDeclarations_ListsWhatNoRelayHasStored(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	const compareSQL = `SELECT concat_ws(' ', missing, leader_is_current) FROM jetbox.missing_declarations('{
		"rule jobs.same": {"ordered": true, "of_a_later_release": 1}, "rule jobs.other": {"ordered": true}, "rule jobs.absent": {}, "rule jobs.limit": {"at_once": 1},
		"schedule manual": {"Cron": "@daily"}, "schedule absent": {}}', $1::text::interval)`
	if n := count(t, db, compareSQL, "1 hour"); n != 0 {
		t.Error("declarations count as missing although no relay is the leader")
	}
	must(t, db, `UPDATE jetbox.relay_lease SET owner = 'r', expires_at = now() + interval '1 hour';
		INSERT INTO jetbox.subject (pattern, at_once) VALUES ('jobs.same', 1), ('jobs.other', 1), ('jobs.limit', 1);
		SELECT jetbox.every('manual', '@daily', 'jobs.a', '1');
		INSERT INTO jetbox.program (name, schedules, rules, streams, started_at, leader)
		VALUES ('app', '{}', '{"jobs.same": {"ordered": true}, "jobs.other": {"ordered": false}, "jobs.limit": {}}', '', now() - interval '10 minutes', 'r')`)
	for within, current := range map[string]string{"1 hour": "t", "1 minute": "f"} {
		if got, want := ask[string](t, db, compareSQL, within), `{"rule jobs.absent","rule jobs.limit","rule jobs.other","schedule absent"} `+current; got != want {
			t.Errorf("within %s: got %s, want %s", within, got, want)
		}
	}
}
