package holdups

import (
	"slices"
	"strings"
	"time"

	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/internal/words"
)

// This file has the checks for problems that a deployment can cause.

// Unhandled is a subject whose messages are waiting because no running worker has a handler for it.
type Unhandled struct {
	Stream, Subject string
	Suggestion      string // a similar subject that has a handler, or ""
	Since           time.Time
	Parked          int64 // the messages that workers have moved to Postgres, capped at SubjectCap+1
}

const unhandledSQL = `
SELECT u.stream, u.subject, coalesce(min(u.suggestion), '') AS suggestion, min(u.since) AS since, sum(jetbox.count_parked(u.until, $1))::bigint AS parked
FROM jetbox.unhandled u WHERE jetbox.is_current(u) GROUP BY u.stream, u.subject ORDER BY u.stream, u.subject LIMIT 100`

// parked returns the first five subjects that have no handler and have messages in Postgres. Their counts include the messages
// that a rule has kept from reaching a worker.
func (f Facts) parked() (list []Unhandled) {
	for _, u := range f.Unhandled {
		if i := slices.IndexFunc(f.held, func(h heldSubject) bool { return h.Subject == u.Subject }); i >= 0 {
			if f.LacksStream(u.Subject) { // streamless reports these messages
				continue
			}
			u.Parked = max(u.Parked, f.held[i].Messages)
		}
		if u.Parked > 0 {
			list = append(list, u)
		}
	}
	return list[:min(len(list), 5)]
}

// unhandled reports the subjects that have parked messages. Each count includes the subject's messages that are still in a stream.
// Other subjects without a handler are reported by untaken.
func (f Facts) unhandled() (list []Holdup) {
	for _, u := range f.parked() {
		n, where := u.Parked, "in Postgres"
		for _, s := range f.Streams {
			for _, rest := range s.Untaken {
				if s.Name == u.Stream && rest.Subject == u.Subject {
					n, where = n+rest.Messages, "in Postgres and in stream "+s.Name
				}
			}
		}
		list = append(list, f.orSelectQueue(f.orStopped(noHandler(u.Stream, u.Subject, u.Suggestion, n), where), u.Subject))
	}
	return list
}

// heldSQL counts the messages in jetbox.waiting that are neither in a stream nor dead letters, by subject. It examines only a sample.
const heldSQL = `
SELECT subject, count(*) AS messages FROM (SELECT subject, turn_at, due_at FROM jetbox.live_waiting LIMIT 10000) w
WHERE turn_at IS NULL AND due_at IS DISTINCT FROM 'infinity' GROUP BY subject ORDER BY subject`

// heldSubject is a subject that has messages in jetbox.waiting.
type heldSubject struct {
	Subject  string
	Messages int64
}

// LacksStream reports whether it is certain that no stream accepts subject.
func (f Facts) LacksStream(subject string) bool {
	return len(f.Streams) > 0 && !slices.ContainsFunc(f.Streams, func(s Stream) bool {
		subjects := s.Subjects
		if s.has != nil { // the leader may have a different jetbox.yaml from the caller
			subjects = s.carried()
		}
		return s.Gone || streams.AnyCovers(subjects, subject)
	})
}

// streamless reports the subjects whose messages wait in Postgres because the leader has no stream for them.
func (f Facts) streamless() (list []Holdup) {
	for _, h := range f.held {
		if len(list) < 5 && f.LacksStream(h.Subject) {
			list = append(list, Holdup{
				Level: Stopped, Check: NoConsumer, Subject: h.Subject, Messages: h.Messages, What: "No stream accepts " + h.Subject + ".",
				Why:  waits(h.Messages, 0, "in Postgres") + " Unless a worker has a handler for them, they become dead letters after worker.unhandled_timeout.",
				Next: f.howToAccept(h.Subject),
			})
		}
	}
	return list
}

// howToAccept returns the advice for a subject that no stream accepts.
func (f Facts) howToAccept(subject string) string {
	for _, s := range f.Streams {
		if s.Fix != "" && streams.AnyCovers(s.lacks, subject) {
			return "To change stream " + s.Name + ", " + s.Fix + ", and restart the relay"
		}
	}
	return "Add the subject to a stream in the leader's jetbox.yaml, or finish the deployment that adds it"
}

// KnownHandler is a handler that was declared by a running worker, or by the last worker of a program that has stopped.
type KnownHandler struct{ Stream, Pattern string }

// knownHandlersSQL omits the stopped workers of a program that has since moved to another stream.
const knownHandlersSQL = `
SELECT DISTINCT d.stream, pattern FROM jetbox.worker_handlers d, unnest(d.known) pattern
WHERE jetbox.is_live(d) OR d.stream IN (SELECT name FROM jetbox.relay_stream)
	OR NOT EXISTS (SELECT FROM jetbox.worker_handlers o WHERE o.program = d.program AND o.stream <> d.stream AND o.since > d.since)`

const removedSQL = `SELECT ARRAY (SELECT pattern FROM jetbox.former_handler)`

const everHandledSQL = `SELECT ARRAY (SELECT DISTINCT unnest(has_handled) FROM jetbox.consumer)`

// orStopped takes a problem h that reports a subject without a handler. It corrects h if there is a handler, but its worker
// is stopped or reads another stream. The argument "where" says where the messages are waiting, such as "in Postgres".
func (f Facts) orStopped(h Holdup, where string) Holdup {
	if slices.ContainsFunc(f.KnownHandlers, func(k KnownHandler) bool { return k.Stream == h.Stream && streams.Covers(k.Pattern, h.Subject) }) {
		h.Check, h.What = NoWorker, "No running worker has a handler for "+h.Subject+"."
		h.Why, h.Next = waits(h.Messages, 0, where), "Start the worker that has this handler"
	} else if i := slices.IndexFunc(f.KnownHandlers, func(k KnownHandler) bool { return k.Pattern == h.Subject }); i >= 0 {
		other := f.KnownHandlers[i].Stream
		h.What = "The worker that has a handler for " + h.Subject + " reads stream " + other + " instead of " + h.Stream + "."
		h.Why, h.Next = waits(h.Messages, 0, where), "Finish the deployment that changes the streams, if its jetbox.yaml has this handler. Otherwise correct worker.stream"
	}
	return h
}

// orRemoved takes a problem h that advises starting a worker for c. It replaces that advice if c belongs to a queue whose handlers
// have all been removed, or if several programs share the database.
func (f Facts) orRemoved(c Consumer, h Holdup) Holdup {
	otherProgram := func(o Consumer) bool { return o.Queue == streams.DefaultQueue && o.Name != c.Name && f.Works(o) }
	if c.Queue == streams.DefaultQueue && slices.ContainsFunc(f.Consumers(), otherProgram) {
		h.Next, h.Command = "Start the worker that is configured with the consumer "+c.Name, ""
	}
	return f.orRemovedQueue(c, h)
}

// orRemovedQueue replaces the advice in h if c has messages and belongs to a queue whose handlers have all been removed.
func (f Facts) orRemovedQueue(c Consumer, h Holdup) Holdup {
	known := func(k KnownHandler) bool {
		return k.Stream == c.Stream && streams.Overlap([]string{k.Pattern}, c.Subjects)
	}
	if h.Messages > 0 && c.Queue != "" && c.Queue != streams.DefaultQueue && len(f.KnownHandlers) > 0 && !slices.ContainsFunc(f.KnownHandlers, known) {
		h.Next, h.Command = "No worker has the handlers of queue "+c.Queue+" any more. Deploy them again, or cancel these messages with jetbox cancel. "+
			"Otherwise they become dead letters after worker.unhandled_timeout"+choose(c.Paused, ", counted from the end of the pause", ""), ""
	}
	return h
}

// noHandler describes the problem that n messages are waiting on a subject without a handler. suggestion is a similar subject, or "".
func noHandler(stream, subject, suggestion string, n int64) Holdup {
	h := Holdup{
		Level: Stopped, Check: NoConsumer, Stream: stream, Subject: subject, What: "No worker has a handler for " + subject + ".", Messages: n,
		Why:  waits(n, 0, "for a handler") + " Messages without a handler become dead letters after worker.unhandled_timeout, which is one hour by default, unless their subject or former queue is paused.",
		Next: "Add a handler for " + subject + " to jetbox.yaml or your Go program, and restart the worker",
	}
	if suggestion != "" {
		h.Next += ". Did you mean " + suggestion + "? If so, cancel these messages with jetbox cancel --subject " + words.Quoted(subject)
	}
	return h
}

// isUnhandled reports whether the relay has found that subject has no handler.
func (f Facts) isUnhandled(stream, subject string) bool {
	for _, u := range f.Unhandled {
		if u.Stream == stream && u.Subject == subject {
			return true
		}
	}
	return false
}

// originalSQL returns the database that this database was copied from, until a relay has become the leader here. After that, the relay
// reports the problem itself.
const originalSQL = `SELECT CASE WHEN jetbox.original() <> '' AND jetbox.copied_from() <> '' THEN jetbox.original() ELSE '' END`

// copyOfOriginal describes the problem that a copied database is connected to the original's NATS server.
func (f Facts) copyOfOriginal() Holdup {
	name, _, _ := strings.Cut(f.Original, "@")
	return Holdup{
		Level: Stopped, Check: Copy, What: "This database is a copy of database " + name + ", and uses the same NATS.", Messages: f.Outbox.Pending,
		Why:  f.pending("New messages will stay in the outbox.") + " Its daemons are waiting, so that they do not run the original's jobs.",
		Next: "Give the copy a NATS server of its own. If the copy replaces the original, stop the original's daemons, and then run", Command: streams.TakeOverCommand,
	}
}
