package holdups

import "github.com/jetboxhq/jetbox/internal/words"

// This file has the checks for listeners and rules that a deployment has left in an unusual state.

// The values of Holdup.Check for these problems.
const (
	ListenerWithoutHandler = "listener_without_handler"
	ListenersOverlap       = "listeners_overlap"
	RulesDiffer            = "rules_differ"
)

// idleListener is a handler that listens to events, although no running process has it.
type idleListener struct{ Subject, Patterns string }

// idleListenersSQL leaves out the handlers of stopped programs while no worker is running at all, because that is reported as a problem of its own.
const idleListenersSQL = `
SELECT subject, string_agg(pattern, ', ' ORDER BY pattern) AS patterns FROM jetbox.listener_state
WHERE state = 'no_handler' OR state = 'stopped' AND EXISTS (SELECT FROM jetbox.worker_handlers d WHERE jetbox.is_live(d))
GROUP BY subject ORDER BY subject LIMIT 10`

// listenerPair is two handlers of one program that run for the same events, although no running process declares both listeners. That is
// the result of a rollback across a rename.
type listenerPair struct{ Declared, Other string }

const listenerPairsSQL = `
WITH listener AS MATERIALIZED (
	SELECT s.*, ARRAY (SELECT d.worker FROM jetbox.worker_handlers d
		WHERE jetbox.is_live(d) AND d.listeners @> jsonb_build_array(jsonb_build_object('subject', s.subject))) AS workers
	FROM jetbox.listener_state s WHERE s.state IN ('running', 'undeclared'))
SELECT DISTINCT a.subject AS declared, b.subject AS other FROM listener a, listener b
WHERE CASE WHEN a.state = 'running' AND (b.workers = '{}' OR a.subject < b.subject) AND a.programs && b.programs AND NOT a.workers && b.workers
	THEN jetbox.share_subjects(ARRAY[a.pattern], ARRAY[b.pattern]) END
ORDER BY 1, 2 LIMIT 10`

// ruleDifference describes the settings of a rule on which running processes disagree.
type ruleDifference struct{ Pattern, Settings string }

const ruleDifferencesSQL = `
SELECT pattern, string_agg(setting || ' is ' || array_to_string(choices, ' or '), ', and ' ORDER BY setting) AS settings FROM jetbox.rule_difference
GROUP BY pattern ORDER BY pattern LIMIT 10`

// declarations reports the listeners that have no handler or may be duplicates, and the rules on which running processes disagree.
func (f Facts) declarations() (list []Holdup) {
	for _, l := range f.idleListeners {
		list = append(list, Holdup{
			Level: Slow, Check: ListenerWithoutHandler, Subject: l.Subject, What: "No running process has the handler of the listener " + l.Subject + ".",
			Why:  "Each event on " + l.Patterns + " still creates a job for it, and that job has to wait.",
			Next: "Start a worker that has this handler. If the handler is gone for good, run", Command: "jetbox listener remove " + words.Quoted(l.Subject),
		})
	}
	for _, p := range f.listenerPairs {
		list = append(list, Holdup{
			Level: Slow, Check: ListenersOverlap, Subject: p.Other, What: "The handlers " + p.Declared + " and " + p.Other + " run for the same events, but no running process declares both listeners.",
			Why:  "If one handler is the other under a new name, it is running twice for each event.",
			Next: "If these are two programs, give each its own consumer name. Otherwise stop the version that you do not want, and remove its listener. To list the listeners", Command: "jetbox listener list",
		})
	}
	for _, d := range f.ruleDifferences {
		list = append(list, Holdup{
			Level: Slow, Check: RulesDiffer, Subject: d.Pattern, What: "Running processes declare different rules for " + d.Pattern + ".",
			Why:  "Depending on the process, " + d.Settings + ". The strictest order and limits apply while all of them are running.",
			Next: "Finish the deployment, or declare the same rule in every program",
		})
	}
	return list
}
