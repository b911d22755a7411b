package differential

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"
)

// history is everything that a scenario did and observed. The rules read nothing else.
type history struct {
	jobs      []*job
	events    []event
	lives     []life
	looks     []look
	aborts    []string // the errors of the application's transactions
	vacancies []vacancy

	serviceSteps []serviceStep
	publications []publication

	// retriedAll is when the test first ran jetbox retry --all to finish the remaining jobs, or zero if it has not.
	retriedAll time.Time
}

// span is a period of machine time.
type span struct{ from, to moment }

const forever moment = math.MaxInt64 / 4

func (s span) String() string {
	return fmt.Sprintf("%5.1fs to %5.1fs", s.from.Seconds(), s.to.Seconds())
}

func (s span) overlaps(o span) bool { return s.from <= o.to && o.from <= s.to }
func (s span) covers(o span) bool   { return s.from <= o.from && o.to <= s.to }

// widened returns the span with a margin on each side.
func (s span) widened(before, after time.Duration) span { return span{s.from - before, s.to + after} }

// job is a committed job, and what became of it.
type job struct {
	id, name, subject, key string
	handler                handler
	messages               messages // the group in which it was sent
	members                []*job   // set only for the final job of a batch
	sent, due              moment
	expires                moment // zero unless its expiry time has passed
	// origin is the time from which a filter must select the job. For a job that another job has enqueued, it is when the original job
	// was sent. For an event, it is when the event was first seen in the database.
	origin    moment
	forgotten bool // it is older than the inbox's retention, and Postgres has not held it since
	outlived  bool // it was unfinished or a dead letter when the inbox's retention expired

	correctedAt time.Time // when its payload was last corrected, or zero

	seen    []sighting
	runs    []run // the calls of a SQL handler are visible only if they were committed
	answers []answer
	steps   []call // the committed calls of its next steps
}

// sighting is a result of jetbox.job_status.
type sighting struct {
	at, changed    moment
	status, reason string
}

// run is a call, with its times converted to machine time.
type run struct {
	call
	span
	lag time.Duration // how much real time the machine lost just before the call
}

// answer is a committed call of jetbox.answer, jetbox.claim or jetbox.answer_failed. A failure is always final.
type answer struct {
	at      moment
	failure bool
}

// event is a step that was performed, such as an operator's command or an injected fault.
type event struct {
	span
	began, returned time.Time

	verb   verb
	filter filter
	rule   rule
	open   span // for cancelInTransaction, the period during which the cancellation was certainly open
	failed bool // the command reported an error, so it may or may not have taken effect
}

// filter selects jobs. The zero value selects all.
type filter struct{ subject, key, job, payload string }

func (f filter) selects(j *job) bool {
	matches := func(want, have string) bool { return want == "" || want == have }
	return matches(f.subject, j.subject) && matches(f.key, j.key) && matches(f.job, j.name) && matches(f.payload, j.name)
}

// life is the period in which a process was running and had not been asked to stop.
type life struct {
	span
	name   string
	queues map[string]string // the queue of each subject for which it has a handler
}

// look is what the commands and the API reported at one time.
type look struct {
	span
	before, after map[string]string // the state of each ID in jetbox list, at the beginning and at the end
	views         []jobViews
	status        status
}

// jobViews is what each view reported about one job.
type jobViews struct {
	job                 *job
	sql                 string
	apiStatus, apiState string // empty if the job was not sampled, or if no process served the API
	show                string // empty if the job was not sampled
}

const merged, expired = "merged", "expired"

func final(status string) bool {
	return slices.Contains([]string{done, dead, cancelled, merged, expired}, status)
}

// ending returns the job's last known status.
func (j *job) ending() string {
	if len(j.seen) == 0 {
		return ""
	}
	return j.seen[len(j.seen)-1].status
}

// sighted returns the first sighting with the given status.
func (j *job) sighted(status string) (sighting, bool) {
	return find(j.seen, func(s sighting) bool { return s.status == status })
}

// unfinishedAt reports whether the job had certainly not ended at the given time.
func (j *job) unfinishedAt(t moment) bool {
	s, ok := find(j.seen, func(s sighting) bool { return s.at >= t })
	return ok && j.sent < t && (!final(s.status) || s.changed > t)
}

// mayBeUnfinishedAt is like unfinishedAt, but also returns true if the ending's time is unknown or the job is a dead letter.
func (j *job) mayBeUnfinishedAt(t moment) bool {
	return !slices.ContainsFunc(j.seen, func(s sighting) bool {
		return final(s.status) && s.status != dead && (s.at <= t || s.changed > 0 && s.changed <= t)
	})
}

// expired reports whether the job was sent with an ID that was already older than the inbox's retention. No rule applies to such a job.
func (j *job) expired() bool {
	return j.forgotten && !slices.ContainsFunc(j.seen, func(s sighting) bool { return final(s.status) && s.status != dead })
}

// expiresAt returns the job's expiry time, or zero if it has none. A batch's final job and a further page belong to a group, but do not
// have its headers.
func (j *job) expiresAt() time.Time {
	if j.members != nil || strings.HasSuffix(j.name, "+") {
		return time.Time{}
	}
	return j.messages.expiresAt
}

// failsUnseen reports whether the job's handler fails in a transaction, which leaves no trace of the call.
func (j *job) failsUnseen() bool {
	return j.handler.via == viaSQL && slices.Contains([]behavior{flaky, fails, failsFirstJob}, j.handler.does)
}

func (j *job) ranDuring(s span) bool {
	return slices.ContainsFunc(j.runs, func(r run) bool { return r.overlaps(s) })
}

// count returns how many of the job's calls had one of the outcomes.
func (j *job) count(outcomes ...outcome) int {
	return len(where(j.runs, func(r run) bool { return slices.Contains(outcomes, r.outcome) }))
}

// twins returns the jobs that have the same subject and unique key as j, including j, in the order in which they were sent.
func (h *history) twins(j *job) []*job {
	return where(h.jobs, func(o *job) bool {
		return o == j || j.messages.uniqueKey && o.messages.uniqueKey && o.subject == j.subject && o.key == j.key
	})
}

// happened reports whether an event with one of the verbs overlaps s and selects j. If j is nil, any filter matches.
func (h *history) happened(s span, j *job, verbs ...verb) bool {
	return slices.ContainsFunc(h.events, func(e event) bool {
		return slices.Contains(verbs, e.verb) && e.overlaps(s) && (j == nil || e.filter.selects(j))
	})
}

// crashed reports whether a process was killed or cut off during s, or so shortly before it that jetbox was still recovering.
func (h *history) crashed(s span) bool {
	return h.killed(s) || h.happened(s.widened(recovery, slack), nil, restartPostgres)
}

// killed is like crashed, but ignores restarts of Postgres.
func (h *history) killed(s span) bool {
	return h.happened(s.widened(recovery, slack), nil, kill, purge, freeze)
}

// period is the time in which a pause or a rule was in force.
type period struct {
	event
	certainly, possibly span
}

// periods returns the periods that begin with one verb, and end at the next event with the other verb and the same filter.
func (h *history) periods(begin, end verb) (periods []period) {
	for i, e := range h.events {
		if e.verb != begin {
			continue
		}
		p := period{e, span{e.to, forever}, span{e.from, forever}}
		for _, later := range slices.Backward(h.events[i+1:]) {
			if later.verb == end && later.filter == e.filter {
				p.certainly.to = later.from
				if !later.failed {
					p.possibly.to = later.to
				}
			}
		}
		if e.failed {
			p.certainly = span{forever, forever}
		}
		periods = append(periods, p)
	}
	return periods
}

// runsOf returns the calls for a subject, in the order in which they began.
func (h *history) runsOf(subject string) (runs []run) {
	for _, j := range h.jobs {
		if j.subject == subject {
			runs = append(runs, j.runs...)
		}
	}
	slices.SortFunc(runs, func(a, b run) int { return a.began.Compare(b.began) })
	return runs
}

func find[T any](list []T, matches func(T) bool) (entry T, ok bool) {
	if i := slices.IndexFunc(list, matches); i >= 0 {
		return list[i], true
	}
	return entry, false
}

func where[T any](list []T, matches func(T) bool) (entries []T) {
	for _, entry := range list {
		if matches(entry) {
			entries = append(entries, entry)
		}
	}
	return entries
}

// describe returns the job's timeline for a failure report.
func (j *job) describe() string {
	text := fmt.Sprintf("job %s (%s) on %s with key %q was sent at %v", j.name, j.id, j.subject, j.key, j.sent.Round(time.Millisecond))
	for _, r := range j.runs {
		text += fmt.Sprintf("\n  %v attempt %d in %s: %s", r.span, r.attempt, cmp.Or(r.process, "SQL"), r.outcome)
	}
	for _, a := range j.answers {
		text += fmt.Sprintf("\n  %v answered (failure: %t)", span{a.at, a.at}, a.failure)
	}
	for _, s := range slices.CompactFunc(slices.Clone(j.seen), func(a, b sighting) bool { return a.status == b.status }) {
		text += fmt.Sprintf("\n  %v seen as %s %s", span{s.at, s.at}, s.status, s.reason)
	}
	for _, c := range j.steps {
		text += "\n  next step: " + c.subject
	}
	return text
}
