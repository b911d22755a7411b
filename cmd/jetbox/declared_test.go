package main

import (
	"strings"
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestWorker_ReportsRulesAndSchedulesThatOnlyItDeclares(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	i := install(t, "")
	file := yaml(t, strings.ReplaceAll(`
streams: [{name: `+strings.ToUpper(i.prefix)+`, subjects: [PREFIX.>], storage: memory}]
schedules: [{name: tick, cron: "@daily", subject: PREFIX.a}]
subjects: [{subject: PREFIX.a, ordered: true}]
worker: {handlers: [{subject: PREFIX.a, exec: [cat]}]}
`, "PREFIX", i.prefix))
	worker := launch(t, i.with(vars{"JETBOX_CONFIG": file}), "worker")
	relay := launch(t, i.with(nil), "relay")
	reports := func(command string) bool {
		_, stdout, _ := invoke(t, i.with(nil), command)
		return strings.Contains(strings.Join(strings.Fields(stdout), " "), "rule "+i.prefix+".a, schedule tick")
	}
	const reportedSQL = `SELECT EXISTS (SELECT FROM jetbox.daemon WHERE details ? 'not_stored')`
	testenv.Eventually(t, "the worker's report", func() bool { return one[bool](t, i.db, reportedSQL) })
	if status, doctor, log := reports("status"), reports("doctor"), worker.stderr.String(); !status || !doctor || !strings.Contains(log, "schedule tick") {
		t.Errorf("status reports them: %v, doctor: %v, and the log is %s", status, doctor, log)
	}
	relay.stop()
	launch(t, i.with(vars{"JETBOX_CONFIG": file}), "relay")
	testenv.Eventually(t, "the report to be withdrawn", func() bool { return !one[bool](t, i.db, reportedSQL) })
}
