package holdups

import (
	"cmp"
	"slices"
	"strings"

	"github.com/jetboxhq/jetbox/internal/job/wildcard"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
	"github.com/jetboxhq/jetbox/internal/words"
)

// This file has the rule for jobs. A subject is reported if it has jobs that are overdue, are failing or cannot run at all. The
// report gives their number, their age, the last error, and the first of the causes below that applies.

// maxStuck is the number of subjects that are reported individually.
const maxStuck = 50

// causes are tried in this order, after a pause. Each returns the zero Holdup if it does not apply.
var causes = []func(Facts, subject) Holdup{Facts.noStream, Facts.noWorker, Facts.noHandler, Facts.failing, Facts.limited, Facts.slow, Facts.backlog}

// subject is the input of the rule: a subject's jobs, and where they are delivered.
type subject struct {
	Activity
	stream   *Stream   // nil if the stream could not be read
	consumer *Consumer // nil if no consumer receives the subject
}

// jobs applies the rule to all subjects. It leaves out the paused ones, because the report of their pause names them.
func (f Facts) jobs() (list []Holdup) {
	for _, a := range f.Activity {
		if s := f.locate(a); !f.isPaused(s) {
			list = append(list, f.diagnose(s)...)
		}
	}
	if len(list) <= maxStuck {
		return list
	}
	slices.SortStableFunc(list, func(a, b Holdup) int { return cmp.Compare(b.Messages, a.Messages) })
	rest := Holdup{
		Level: list[maxStuck].Level, Check: list[maxStuck].Check, What: words.Count(int64(len(list)-maxStuck), "more subject has", "more subjects have") + " overdue or failing jobs.",
		Why: "Only the subjects with the most jobs are listed.", Next: "List the jobs", Command: "jetbox list",
	}
	for _, h := range list[maxStuck:] {
		rest.Messages += h.Messages
	}
	return append(list[:maxStuck], rest)
}

// locate finds the stream and the consumer of a subject. A stream that still holds the subject's messages takes precedence over the stream
// that accepts the subject now.
func (f Facts) locate(a Activity) subject {
	s := subject{Activity: a}
	for i, stream := range f.Streams {
		if stream.BySubject[a.Subject] > 0 || s.stream == nil && !stream.Gone && wildcard.AnyCovers(stream.carried(), a.Subject) {
			s.stream = &f.Streams[i]
		}
	}
	if s.stream != nil {
		if i := slices.IndexFunc(s.stream.Consumers, func(c Consumer) bool { return c.Takes(a.Subject) }); i >= 0 {
			s.consumer = &s.stream.Consumers[i]
		}
	}
	return s
}

// isPaused reports whether all jobs of a subject are paused.
func (f Facts) isPaused(s subject) bool {
	return f.PauseOf(s.Subject, "") != nil || s.consumer != nil && s.consumer.Paused && !f.HasPause(s.consumer.Stream, s.consumer.Name)
}

// diagnose returns the problem of a subject, or nothing if the subject is healthy.
func (f Facts) diagnose(s subject) []Holdup {
	if s.Due+s.Failing.Jobs == 0 && s.TimedOut == "" {
		return nil
	}
	for _, cause := range causes {
		h := cause(f, s)
		if h.Check == "" {
			continue
		}
		h.Subject, h.Messages, h.HasRetries = s.Subject, cmp.Or(h.Messages, max(s.Due, s.Failing.Jobs)), s.Retrying > 0
		h.Why = strings.TrimSpace(f.describe(s) + " " + strings.TrimSpace(h.Why))
		if s.stream != nil {
			h.Stream = s.stream.Name
		}
		if s.consumer != nil {
			h.Consumer = s.consumer.Name
		}
		h.Consumer = cmp.Or(h.Consumer, s.Failing.Consumer)
		return []Holdup{h}
	}
	return nil
}

// describe returns the facts that are reported regardless of the cause.
func (f Facts) describe(s subject) string {
	var facts []string
	if n := s.Due - s.Failing.Jobs; n > 0 {
		facts = append(facts, waits(n, f.overdueFor(s.DueSince), "to start"))
	} else if s.Failing.Jobs > 0 && s.Lingering {
		facts = append(facts, "A retry has been waiting for a worker for at least "+words.Span(f.overdueFor(s.DueSince))+".")
	}
	if g := s.Failing; g.Jobs > 0 {
		facts = append(facts, choose(g.Capped, "At least ", "")+words.Count(g.Jobs, "job has", "jobs have")+" been failing for up to "+words.Span(f.At.Sub(g.Since))+".",
			"The last error, "+words.Ago(f.At.Sub(g.Last))+", was “"+g.Error+"”."+responded(g.Response, g.Jobs)+timeoutAdvice(g.Error))
	}
	if s.Awaiting > 0 {
		facts = append(facts, words.Count(s.Awaiting, "job is", "jobs are")+" waiting for an answer.")
	}
	if s.TimedOut != "" {
		facts = append(facts, "Job "+s.TimedOut+" is still running after its timeout, because its handler has not returned.")
	}
	return strings.Join(facts, " ")
}

// timeoutAdvice names the relevant settings if err is the worker's error for a handler that has timed out.
func timeoutAdvice(err string) string {
	return choose(strings.Contains(err, deadletter.ErrTimeout.Error()), " Find out what the handler waits for, or raise its timeout. If it overloads a service, lower the queue's calls setting, or its concurrency setting for a handler that runs in a transaction.", "")
}

func (f Facts) noStream(s subject) Holdup {
	leftBehind := s.stream != nil && (s.stream.Past || !wildcard.AnyCovers(s.stream.carried(), s.Subject)) && (s.consumer == nil || !f.Works(*s.consumer))
	if s.Due == 0 || !s.Streamless && !leftBehind {
		return Holdup{}
	}
	return Holdup{
		Level: Stopped, Check: NoConsumer, What: "No stream accepts " + s.Subject + ".",
		Next: "Add " + s.Subject + " to a stream in jetbox.yaml, and restart the relay. To check the file first", Command: "jetbox doctor",
	}
}

func (f Facts) noWorker(s subject) Holdup {
	h := Holdup{Level: Stopped, Check: NoWorker, What: "No worker is processing " + s.Subject + ".", Next: "Start a worker with", Command: startWorker}
	switch {
	case s.stream == nil || s.Due == 0 || f.lacksHandler(s):
		return Holdup{}
	case s.consumer == nil && len(s.stream.Consumers) < s.stream.allConsumers: // a consumer that is not listed may receive the subject
		return Holdup{}
	case s.consumer == nil || s.Unhandled || !f.hasWorker(*s.consumer):
		return f.withWorkerReports(h, s)
	case s.Lingering && f.isIdle(*s.consumer):
		h.Check, h.What = WorkerStuck, "A worker for "+s.Subject+" has received jobs, but is not running any."
		h.Next, h.Command = "Check the worker's log for an error, such as a rejected connection to Postgres", ""
		return h
	}
	return Holdup{}
}

// lacksHandler reports whether no program, running or stopped, has a handler for s. A consumer that is not a worker's may receive the
// subject without any declaration.
func (f Facts) lacksHandler(s subject) bool {
	return !wildcard.AnyCovers(f.Handlers, s.Subject) && (s.Unhandled || s.stream != nil && s.consumer == nil && len(f.Handlers) > 0)
}

// isIdle reports whether c has unacknowledged messages, but has neither run nor finished any for several seconds.
func (f Facts) isIdle(c Consumer) bool {
	return c.InHand > 0 && c.Stands >= lasting && !slices.Contains(f.Busy, c.Name) &&
		!slices.ContainsFunc(f.Activity, func(a Activity) bool { return a.PerSecond+a.Expiring > 0 && c.Takes(a.Subject) })
}

// IsBusy reports whether a worker of c is running jobs, or has just received or finished some. Such a worker may have no room for more.
func (f Facts) IsBusy(c Consumer) bool {
	return f.isRunningJobs(c) ||
		c.InHand > 0 && (c.Quiet < lasting || slices.ContainsFunc(f.Activity, func(a Activity) bool { return a.Running > 0 && c.Takes(a.Subject) }))
}

// withWorkerReports refines h, whose advice is to start a worker, with what the workers' heartbeats say about s.
func (f Facts) withWorkerReports(h Holdup, s subject) Holdup {
	for _, d := range f.Daemons {
		w := d.Details
		if w.Stream == s.stream.Name && (s.consumer == nil || w.Consumer == s.consumer.Name) && (w.Ended || d.IsReportingTrouble()) {
			return withReport(h, d)
		}
		if s.Unhandled && w.Stream == s.stream.Name && !d.Dead() && h.Command != "" {
			h.Next = "The running workers have no handler for it. Check that they read your jetbox.yaml, or start its worker with"
		}
		for pattern, queue := range w.Unselected {
			if !d.Dead() && wildcard.Covers(pattern, s.Subject) {
				h.Next, h.Command = "Its handler is in queue "+queue+". Start a process with --queues "+queue, ""
			}
		}
	}
	return h
}

func (f Facts) noHandler(s subject) Holdup {
	if !f.lacksHandler(s) {
		return Holdup{}
	}
	return Holdup{
		Level: Stopped, Check: NoConsumer, What: "No worker has a handler for " + s.Subject + ".",
		Next:    "Deploy a handler before worker.unhandled_timeout makes them dead letters, or cancel them with",
		Command: "jetbox cancel --subject " + words.Quoted(s.Subject),
	}
}

func (Facts) failing(s subject) Holdup {
	g := s.Failing
	if g.Jobs == 0 {
		return Holdup{}
	}
	h := Holdup{
		Level: Slow, Check: choose(g.Deferred, HandlerWaits, OneError), What: s.Subject + " is failing.", Messages: g.Jobs, Error: g.Filter, Example: g.Example,
		Why: choose(g.Deferred, "These failures do not count as attempts.", ""), Next: "Fix the cause. Inspect an example", Command: "jetbox show " + g.Example,
	}
	if g.ForAll {
		h.Why = "The handler is failing for all jobs: at least " + words.Count(severalJobs, "job has", "jobs have") + " started failing since its last success. " +
			"Each failure uses an attempt, so the jobs become dead letters when their retries run out."
		h.Next = "Fix the cause, and then end the retry delays with jetbox retry --subject " + words.Quoted(s.Subject) + ". Inspect an example"
	}
	return h
}

// limited does not apply while the relay gives no turns, or if a dead letter blocks a key, because other checks report that.
func (f Facts) limited(s subject) Holdup {
	i := slices.IndexFunc(f.Subjects, func(r SubjectStatus) bool { return r.Pattern == s.Rule })
	if s.Rule == "" || i < 0 || !f.isPublishing() || slices.ContainsFunc(f.Held, func(k HeldKeys) bool { return k.Pattern == s.Rule }) {
		return Holdup{}
	}
	h := Holdup{
		Level: Slow, Check: Limited, What: "The backlog of " + s.Subject + " is waiting for its limits: " + f.Subjects[i].Rules() + ".",
		Next: "Check the jobs that are ahead of it under the rule for " + s.Rule, Command: "jetbox list --subject " + words.Quoted(s.Rule),
	}
	if f.Subjects[i].Missed {
		h.Level, h.Check, h.What = Stopped, Missed, "The relay has not released the next job of a key on "+s.Subject+"."
		h.Next, h.Command = "Check the relay's log for errors, such as a lock on jetbox.subject", ""
	}
	return h
}

func (Facts) slow(s subject) Holdup {
	example := cmp.Or(s.TimedOut, choose(s.Lingering, s.LongRunning, ""))
	if example == "" {
		return Holdup{}
	}
	return Holdup{
		Level: Slow, Check: HandlerSlow, What: "The handler of " + s.Subject + " is slow.", Messages: max(1, s.Due), Running: s.Due == 0, Example: example,
		Next: "Check whether the handler is hanging, and whether its calls setting is appropriate. Inspect a running job", Command: "jetbox show " + example,
	}
}

func (f Facts) backlog(s subject) Holdup {
	if !s.Lingering || s.consumer == nil {
		return Holdup{}
	}
	shared := slices.ContainsFunc(f.Activity, func(a Activity) bool {
		return a.Subject != s.Subject && s.consumer.Takes(a.Subject) && s.stream.BySubject[a.Subject] > 0
	})
	return Holdup{
		Level: Slow, Check: choose(shared, SharedQueue, Growing), What: s.Subject + " is waiting behind the backlog of queue " + s.consumer.Queue + ".",
		Next: "Add workers, raise the queue's concurrency setting (for transactional handlers) or its calls setting (for others), or give urgent subjects a queue of their own. Jobs that share a key still run one at a time. To see what is running", Command: "jetbox list --status running",
	}
}

// eventConsumers reports the consumers of event streams that have messages but no worker. The rule cannot see these messages,
// because a job counts as finished as soon as one consumer has finished it.
func (f Facts) eventConsumers(reported []Holdup) (list []Holdup) {
	for _, s := range f.Streams {
		for _, c := range s.Consumers {
			named := slices.ContainsFunc(reported, func(h Holdup) bool { return h.Stream == s.Name && h.Consumer == c.Name })
			if n := c.Waiting + c.InHand; !s.Queue && n > 0 && !c.Paused && !f.Works(c) && !named {
				list = append(list, Holdup{
					Level: Stopped, Check: NoWorker, Stream: s.Name, Consumer: c.Name, What: "No worker is connected to consumer " + c.Name + ".",
					Why: waits(n, 0, "in stream "+s.Name), Next: "Start a worker with", Command: startWorker, Messages: n,
				})
			}
		}
	}
	return list
}
