package differential

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func second(n float64) moment { return moment(n * float64(time.Second)) }

func during(from, to float64) span { return span{second(from), second(to)} }

func runOf(from, to float64, result outcome) run {
	s := during(from, to)
	return run{span: s, call: call{process: "up-1", attempt: 1, outcome: result, began: time.Unix(0, int64(s.from)), ended: time.Unix(0, int64(s.to))}}
}

// addJob adds a job that is sent at second 20, runs once, and is done.
func (h *history) addJob(from, to float64) *job {
	name := fmt.Sprint("job-", len(h.jobs))
	j := &job{
		id: name, name: name, subject: "jobs.a", key: "x", handler: handler{via: viaHTTP, maxAttempts: maxAttempts}, sent: second(20), due: second(20), origin: second(20),
		runs: []run{runOf(from, to, succeeded)}, seen: []sighting{{at: second(60), changed: second(to), status: done}},
		steps: []call{{subject: thenSubject, hasTenant: true}},
	}
	h.jobs = append(h.jobs, j)
	return j
}

func (h *history) addEvent(v verb, at float64, r rule) {
	h.events = append(h.events, event{span: during(at, at), verb: v, filter: filter{subject: "jobs.a"}, rule: r})
}

// correctHistory has one process, one job that runs from second 25 to second 26, and one reading of all views at second 60.
func correctHistory() (*history, *job) {
	h := &history{lives: []life{{span: span{0, forever}, name: "up-1", queues: map[string]string{"jobs.a": "default"}}}}
	j := h.addJob(25, 26)
	listed := map[string]string{j.id: done}
	h.looks = []look{{span: during(60, 61), before: listed, after: listed, views: []jobViews{{job: j, sql: done, apiStatus: done, show: "ID is done"}}}}
	return h, j
}

// diesWith makes the job a dead letter after one call.
func diesWith(j *job, result outcome) {
	j.runs[0].outcome, j.seen[0].status, j.steps[0].subject = result, dead, onDeadSubject
}

// startsAt delays the job's call.
func startsAt(j *job, at float64) {
	j.runs[0], j.seen[0].changed = runOf(at, at+1, succeeded), second(at+1)
}

func waitsUntilTheEnd(h *history, j *job) {
	j.runs, j.steps, j.seen, h.looks[0].before[j.id] = nil, nil, []sighting{{at: second(70), status: "sent"}}, "waiting"
}

// controls maps each kind of violation to a change that introduces it into the correct history.
var controls = map[string]func(*history, *job){
	"rule 1: a job does not end":     waitsUntilTheEnd,
	"rule 1: an ending is not final": func(_ *history, j *job) { j.seen = append(j.seen, sighting{at: second(70), status: dead}) },
	"rule 1: an effect is duplicated": func(_ *history, j *job) {
		j.handler.via, j.runs = viaSQL, append(j.runs, runOf(27, 27, succeeded))
	},
	"rule 1: a job is done although its handler did not finish it": func(_ *history, j *job) { j.runs[0].outcome = failed },
	"rule 1: a job is cancelled although nobody selected it":       func(_ *history, j *job) { j.seen[0].status = cancelled },
	"rule 1: a committed answer does not finish its job":           func(_ *history, j *job) { diesWith(j, rejected); j.answers = []answer{{at: second(25)}} },
	"rule 1: a job runs again after its final answer":              func(_ *history, j *job) { j.answers = []answer{{at: second(21), failure: true}} },
	"rule 1: the work of a merged job is lost":                     func(_ *history, j *job) { j.runs, j.seen[0].status = nil, merged },
	"rule 1: a next step is missing":                               func(_ *history, j *job) { j.steps = nil },
	"rule 1: a next step runs twice":                               func(_ *history, j *job) { j.steps = append(j.steps, j.steps[0]) },
	"rule 1: a next step does not match the ending":                func(_ *history, j *job) { j.steps = append(j.steps, call{subject: onDeadSubject}) },
	"rule 1: a next step loses the job's headers":                  func(_ *history, j *job) { j.steps[0].hasTenant = false },

	"rule 2: a job becomes a dead letter without failing": func(_ *history, j *job) { diesWith(j, interrupted) },
	"rule 2: a job loses an attempt without failing":      func(_ *history, j *job) { j.runs[0].attempt = 2 },
	"rule 2: a job's failed attempts are forgotten":       func(_ *history, j *job) { j.runs = []run{runOf(21, 22, failed), j.runs[0]} },
	"rule 2: a job's cursor is lost": func(_ *history, j *job) {
		j.runs[0].attempt = 2
		j.handler.does, j.runs = savesCursor, []run{runOf(21, 22, failed), j.runs[0]}
	},

	"rule 4: a job starts during its snooze": func(_ *history, j *job) { j.runs = []run{runOf(21, 22, snoozed), j.runs[0]} },
	"rule 5: an ordered job starts before the previous one is committed": func(h *history, j *job) {
		h.addEvent(setRule, 1, rule{ordered: true})
		j.runs[0].uncommittedWithKey = 1
	},
	"rule 5: a concurrency limit is exceeded by uncommitted jobs": func(h *history, j *job) {
		h.addEvent(setRule, 1, rule{atOnce: 2})
		j.runs[0].uncommitted = 2
	},

	"rule 3: a job runs twice at the same time": func(_ *history, j *job) { j.runs = []run{runOf(21, 30, interrupted), j.runs[0]} },
	"rule 3: a finished call is repeated":       func(_ *history, j *job) { j.runs = append(j.runs, runOf(30, 31, succeeded)) },
	"rule 3: a command is killed without SIGTERM": func(_ *history, j *job) {
		j.handler.via, j.runs = viaCommand, []run{runOf(21, 24, interrupted), j.runs[0]}
	},

	"rule 4: a cancelled job starts":                    func(h *history, _ *job) { h.addEvent(cancel, 21, rule{}) },
	"rule 4: a job starts while its consumer is paused": func(h *history, _ *job) { h.addEvent(pauseConsumer, 21, rule{}) },
	"rule 4: a job starts during its pause":             func(h *history, _ *job) { h.addEvent(pause, 21, rule{}) },

	"rule 1: a job expires although its time has not passed": func(_ *history, j *job) { j.seen[0].status = expired },
	"rule 4: a job starts after its expiry time":             func(_ *history, j *job) { j.messages.expiresAt = j.runs[0].began.Add(-slack) },

	"rule 4: a job starts on a check from before its cancellation or pause": func(h *history, j *job) {
		h.addEvent(pause, 24.5, rule{})
		h.events[0].returned = j.runs[0].began.Add(-slack / 4)
		for range capacity {
			h.addJob(25, 26)
		}
	},

	"rule 4: a job starts while its cancellation is open": func(h *history, _ *job) {
		h.addEvent(cancelInTransaction, 21, rule{})
		h.events[0].open = during(21, 30)
	},

	"rule 5: a concurrency limit is exceeded": func(h *history, _ *job) { h.addEvent(setRule, 1, rule{atOnce: 1}); h.addJob(25.5, 26) },
	"rule 5: an ordered job is overtaken":     func(h *history, _ *job) { h.addEvent(setRule, 1, rule{ordered: true}); h.addJob(23, 24) },
	"rule 5: a job passes a dead letter with its ordered key": func(h *history, j *job) {
		diesWith(j, rejected)
		h.addEvent(setRule, 1, rule{ordered: true})
		h.addEvent(setRule, 30, rule{})
		h.addEvent(setRule, 35, rule{ordered: true})
		h.addJob(45, 46).origin = second(44)
	},
	"rule 5: a rate limit is exceeded": func(h *history, _ *job) {
		h.addEvent(setRule, 1, rule{perSecond: 2})
		for range 6 {
			h.addJob(25.1, 26)
		}
	},
	"rule 5: a job is not merged into its waiting twin": func(h *history, j *job) { j.messages.uniqueKey, h.addJob(27, 28).messages.uniqueKey = true, true },

	"rule 6: a job that may run does not start": func(_ *history, j *job) { startsAt(j, 32) },
	"rule 6: a job waits for a saturated process while another one is idle": func(h *history, j *job) {
		saturate(h, j)
		h.lives = append(h.lives, life{span: span{0, forever}, name: "up-2", queues: h.lives[0].queues})
	},

	"rule 7: list omits an unfinished job":                              func(h *history, j *job) { delete(h.looks[0].before, j.id); h.looks[0].views[0].sql = "queued" },
	"rule 7: SQL does not know a listed job":                            func(h *history, _ *job) { h.looks[0].views[0].sql = "unknown" },
	"rule 7: list and SQL disagree":                                     func(h *history, _ *job) { h.looks[0].views[0].sql = dead },
	"rule 7: list and the API disagree":                                 func(h *history, _ *job) { h.looks[0].views[0].apiState = "waiting" },
	"rule 7: list and show disagree":                                    func(h *history, _ *job) { h.looks[0].views[0].show = "ID is sent" },
	"rule 7: status and list count different numbers of scheduled jobs": func(h *history, _ *job) { h.looks[0].status.Outbox.Scheduled = 1 },
	"rule 7: status and list count different numbers of dead letters":   func(h *history, j *job) { h.looks[0].before[j.id] = dead },

	"rule 8: status reports a problem although no job is stuck": func(h *history, _ *job) { h.looks[0].status.Problems = []problem{{}} },
	"rule 8: status names a healthy subject": func(h *history, _ *job) {
		h.looks[0].status.Problems, h.looks[0].before["other"] = []problem{{Check: "limited", Subject: "jobs.a"}}, "waiting"
	},
	"rule 8: status is silent about a dead letter": func(h *history, j *job) { h.looks[0].before[j.id] = dead },
	"rule 8: status is silent about a stalled job": waitsUntilTheEnd,
	"rule 8: status is silent about a paused job":  func(h *history, j *job) { waitsUntilTheEnd(h, j); h.addEvent(pause, 1, rule{}) },
	"rule 8: status is silent about a job without a handler": func(h *history, j *job) {
		waitsUntilTheEnd(h, j)
		h.lives[0].queues, h.looks[0].status.Problems = nil, []problem{{Check: "no_consumer", Subject: "jobs.other"}}
	},

	"rule 9: a transaction of the application is aborted": func(h *history, _ *job) { h.aborts = []string{"deadlock detected"} },

	"rule 1: an expired job becomes a dead letter":        func(_ *history, j *job) { diesWith(j, rejected); j.expires = second(21) },
	"rule 10: the leader loses its lease without a fault": func(h *history, _ *job) { h.vacancies = []vacancy{{at: second(30)}} },

	"rule 11: a job waits while less urgent jobs get their turns": func(h *history, j *job) {
		h.addEvent(setRule, 1, rule{atOnce: 1})
		j.key, j.messages.priority = "", 1
		startsAt(j, 28)
		for n := range 3 {
			h.addJob(float64(23+n), float64(24+n))
		}
	},
}

// saturate makes the job wait while other jobs use the whole capacity of the process.
func saturate(h *history, j *job) {
	startsAt(j, 40)
	for range capacity {
		h.addJob(20, 40).key = ""
	}
}

func TestRules_ReportEachKindOfViolation(t *testing.T) {
	t.Parallel()
	for kind, corrupt := range controls {
		h, j := correctHistory()
		if corrupt(h, j); !shows(check(h), kind) {
			t.Errorf("the control for %q shows only %q", kind, check(h))
		}
	}
}

func TestRules_AcceptWhatTheSpecificationAllows(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*history, *job){
		"an undisturbed job": func(*history, *job) {},
		"a call that is repeated after a kill": func(h *history, j *job) {
			h.addEvent(kill, 26, rule{})
			j.runs = append(j.runs, runOf(30, 31, succeeded))
		},
		"a wait during a pause": func(h *history, j *job) {
			h.addEvent(pause, 1, rule{})
			h.addEvent(resume, 39, rule{})
			startsAt(j, 40)
		},
		"a wait during a failover":  func(h *history, j *job) { h.addEvent(kill, 21, rule{}); startsAt(j, 35) },
		"a new leader after a kill": func(h *history, _ *job) { h.addEvent(kill, 28, rule{}); h.vacancies = []vacancy{{at: second(30)}} },
		"a first leader after a process without the file": func(h *history, _ *job) {
			h.lives[0].to, h.looks, h.vacancies = second(30), nil, []vacancy{{at: second(50)}}
			h.lives = append(h.lives, life{span: span{second(1), forever}, name: "up-2"})
		},
		"a wait for the open cancellation of an earlier job of the key": func(h *history, j *job) {
			h.addEvent(setRule, 1, rule{ordered: true})
			o := h.addJob(21, 21)
			o.runs, o.steps, o.seen[0].status = nil, nil, cancelled
			e := event{verb: cancelInTransaction, span: during(21, 39), filter: filter{job: o.name}}
			h.events = append(h.events, e, event{verb: cancel, span: e.span, filter: e.filter})
			startsAt(j, 40)
		},
		"a wait for capacity": saturate,
		"a wait for a concurrency limit": func(h *history, j *job) {
			h.addEvent(setRule, 1, rule{atOnce: 1})
			h.addJob(20, 39).key = ""
			startsAt(j, 40)
		},
	} {
		h, j := correctHistory()
		if change(h, j); len(check(h)) > 0 {
			t.Errorf("%s violates %q", name, check(h))
		}
	}
}

func TestRules_ExcuseAnUncountedFailureOnlyIfItsProcessStopsWhileTheCancellationIsOpen(t *testing.T) {
	t.Parallel()
	for stopAt, want := range map[float64]bool{26: false, 35: true} {
		h, j := correctHistory()
		j.runs = []run{runOf(21, 22, failed), runOf(40, 41, succeeded)}
		h.events = append(h.events, event{verb: cancelInTransaction, span: during(21, 30), filter: filter{job: j.name}, failed: true})
		h.addEvent(stopProcess, stopAt, rule{})
		if got := shows(check(h), "rule 2: a job's failed attempts are forgotten"); got != want {
			t.Errorf("with a stop at second %v, the model reports a forgotten attempt: %v, want %v", stopAt, got, want)
		}
	}
}

func TestRules_DemandAnAttemptHoweverManyJobsFail(t *testing.T) {
	t.Parallel()
	h, j := correctHistory()
	j.runs = []run{runOf(21, 22, failed), j.runs[0]}
	for range 200 {
		o := h.addJob(25, 26)
		o.runs[0].attempt = 2
		o.runs = []run{runOf(21, 22, failed), o.runs[0]}
	}
	if !shows(check(h), "rule 2: a job's failed attempts are forgotten") {
		t.Error("the model excuses an uncounted failure because other jobs have failed too")
	}
}

func TestRules_ExcuseNoWaitForAnExpiredJobOrAnotherQueuesBacklog(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*history){
		"an expired job": func(h *history) {
			h.addEvent(setRule, 1, rule{ordered: true})
			o := h.addJob(39, 40)
			o.runs, o.expires = nil, second(10)
		},
		"a backlog": func(h *history) {
			for range capacity {
				o := h.addJob(20, 40)
				o.subject, o.key = backlogSubject, ""
			}
		},
	} {
		h, j := correctHistory()
		startsAt(j, 40)
		if change(h); !stalled(h, j, during(25, 35)) {
			t.Errorf("a job may wait for %s", name)
		}
	}
}

func TestRules_LetOnlyScheduledJobsLoseTheirPlaceWhileTheRelayIsPaused(t *testing.T) {
	t.Parallel()
	for delay, want := range map[float64]bool{0: false, 2: true} {
		h, j := correctHistory()
		j.sent, j.due = second(10), second(10+delay)
		startsAt(j, 50)
		h.addEvent(pauseRelay, 9, rule{})
		h.addEvent(resumeRelay, 22, rule{})
		for range 2 * capacity {
			h.addJob(45, 46).handler.takes = time.Second
		}
		if got := isBehindBacklog(h, j, during(30, 40)); got != want {
			t.Errorf("with a delay of %v seconds, isBehindBacklog = %t", delay, got)
		}
	}
}

// An instruction with the argument "secretly" is left out of the history, so its consequences look like faults of jetbox. This
// shows that what the test records from real processes is enough to find them.
func TestModel_NoticesWhatHappensBehindItsBack(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	const sabotage = `handler subject=a via=http; handler subject=b via=http; handler subject=c via=sql; handler subject=d via=sql;
		send name=g1 subject=a count=1 delay=1h; cancel subject=a secretly=true;
		pause subject=b; resume subject=b secretly=true;
		handler subject=e via=sql; rule subject=e per-second=5;
		rule subject=c per-second=2; rule subject=c secretly=true;
		pause subject=d secretly=true; send name=g2 subject=d count=1;
		wait seconds=5; send name=g5 subject=e count=50; send name=g6 subject=e count=1 priority=9 secretly=true;
		send name=g3 subject=b count=1; send name=g4 subject=c count=90; wait seconds=11; resume subject=d secretly=true`
	found, dir := play(t, binaryUnderTest(t), parseScript(sabotage))
	for _, want := range []string{"although nobody selected it", "during its pause", "rate limit is exceeded", "does not start", "less urgent jobs"} {
		if !slices.ContainsFunc(found, func(v violation) bool { return strings.Contains(v.kind, want) }) {
			t.Fatalf("no violation says %q: %q\nThe logs are in %s", want, found, dir)
		}
	}
	removeLogs(t, dir)
}
