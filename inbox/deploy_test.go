package inbox_test

import (
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestWorker_LeavesAMessageToARunningWorkerThatHasItsHandler(t *testing.T) {
	t.Parallel()
	e := newEnv(t)
	cfg := e.config()
	cfg.FilterSubjects = []string{e.subject(">")}
	e.startReady(e.db, cfg, e.effect("old"))
	updated, stop := e.startOn(e.db, e.dial, cfg, e.effect("old"), e.effect("new"))
	testenv.Eventually(t, "the updated worker", func() bool { return updated.Ready(t.Context()) == nil })
	for range 20 {
		e.publish("new", "")
	}
	misspelt := e.publish("nwe", "")
	e.eventuallySettled()
	e.wantEffects(20)
	contains(t, "reason", e.letter(misspelt).Reason, "no handler for subject")

	stop()
	orphan := e.publish("new", "")
	e.eventuallySettled()
	contains(t, "reason", e.letter(orphan).Reason, "no handler for subject")
}
