// Package holdups diagnoses problems that block or delay messages. Read collects Facts from Postgres and NATS, and Find turns them
// into descriptions with advice. Package message explains what an individual message is waiting for.
package holdups

import (
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/admin/daemon"
	"github.com/jetboxhq/jetbox/internal/admin/locate"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/internal/words"
)

// The severity levels of a problem.
const (
	Stopped = "stopped" // messages are blocked until an operator intervenes
	Slow    = "slow"    // messages are delayed
)

// Holdup is a problem that blocks or delays messages.
type Holdup struct {
	Level      string `json:"level"`
	Check      string `json:"check"` // a stable identifier for programs
	What       string `json:"what"`  // a summary of the problem
	Why        string `json:"why"`   // which messages are affected, and since when
	Next       string `json:"next"`  // what to do
	Command    string `json:"command,omitempty"`
	Messages   int64  `json:"messages"`         // the number of affected messages; zero if only future messages will be affected
	Stream     string `json:"stream,omitempty"` // Stream, Consumer and Subject are set only if exactly one is affected
	Consumer   string `json:"consumer,omitempty"`
	Subject    string `json:"subject,omitempty"`
	MessageKey string `json:"key,omitempty"`     // the paused key, if a subject is paused for only one key
	Error      string `json:"error,omitempty"`   // the messages' common error, as a filter for jetbox retry and jetbox dead redrive
	Example    string `json:"example,omitempty"` // the ID of one affected message

	Letter        string `json:"-"` // the ID of the dead letter that blocks a key, if only one key is blocked
	BlockedKey    string `json:"-"` // that key
	ErrorType     string `json:"-"` // the type of Error, for a group of dead letters
	Running       bool   `json:"-"` // Messages counts running jobs instead of waiting ones
	Unpublished   bool   `json:"-"` // Messages counts only the jobs that the relay has not published
	HasRetries    bool   `json:"-"` // Messages may count jobs that are retrying
	LacksPostgres bool   `json:"-"` // the problem includes a daemon's report that it cannot connect to Postgres
}

// The values of Holdup.Check.
const (
	NoRelay        = "no_relay"
	RelayPaused    = "relay_paused"
	ReadOnly       = "read_only"
	NATSAway       = "nats_away"
	StreamGone     = "stream_gone"
	StreamFiles    = "stream_files"
	StreamFull     = "stream_full"
	NoWorker       = "no_worker"
	WorkerStuck    = "worker_stuck"
	ConsumerPaused = "consumer_paused"
	NoConsumer     = "no_consumer"
	StreamRefuses  = "stream_subjects"
	OneError       = "one_error"
	DeadLetters    = "dead_letters"
	HandlerWaits   = "handler_waits"
	HandlerSlow    = "handler_slow"
	HeldKey        = "held_key"
	Limited        = "limited"
	Missed         = "missed"
	OldTransaction = "old_transaction"
	Locked         = "locked"
	RelayTrouble   = "relay_trouble"
	Growing        = "growing"
	Behind         = "behind"

	SubscriptionGap     = "subscription_gap"
	SubscriptionStopped = "subscription_stopped"
	RuleWithoutConsumer = "rule_without_consumer"
	SubjectPaused       = "subject_paused"
	Copy                = "copy"
	SharedQueue         = "shared_queue"
)

// The commands that start a separate relay or worker.
const (
	startRelay  = "jetbox relay"
	startWorker = "jetbox worker"
)

// Find returns the problems that f reveals, most severe first.
func Find(f Facts) []Holdup {
	if f.Original != "" { // the streams and consumers belong to the original
		return []Holdup{f.copyOfOriginal()}
	}
	jobs := f.jobs()
	list := slices.Concat(f.locks(), f.embeddedServers(), f.relay(jobs), f.broker(), f.unusableStreams(), f.refused(), f.subscriptions(), f.unconsumed(), f.pauses(), jobs, f.eventConsumers(jobs),
		f.keys(), f.died(), f.transactions(), f.behind(), f.standIns(), f.priorities(), f.declarations())
	if slices.ContainsFunc(list, func(h Holdup) bool { return h.Check == ReadOnly }) { // workers cannot process messages in a read-only database
		list = slices.DeleteFunc(list, blamesWorker)
	}
	if f.Embedded || f.hasNeverRun() { // there is no separate relay or worker to start
		for i, h := range list {
			switch h.Command {
			case startRelay:
				list[i].Next, list[i].Command = "Start your application's worker, or run", "jetbox up"
			case startWorker:
				list[i].Next, list[i].Command = "Start a process that has a handler for these jobs, in jetbox.yaml or in your Go program", ""
			}
		}
	}
	// Sort problems of level Stopped before those of level Slow.
	slices.SortStableFunc(list, func(a, b Holdup) int { return strings.Compare(b.Level, a.Level) })
	return list
}

// copyOfOriginal describes the problem that a copied database is connected to the original's NATS server.
func (f Facts) copyOfOriginal() Holdup {
	name, _, _ := strings.Cut(f.Original, "@")
	return Holdup{
		Level: Stopped, Check: Copy, What: "This database is a copy of database " + name + ", and uses the same NATS.", Messages: f.Outbox.Pending, Unpublished: true,
		Why:  f.pending("New jobs will stay in the outbox.") + " Its daemons are waiting, so that they do not run the original's jobs.",
		Next: "Give the copy a NATS server of its own. If the copy already has its own server, or if it replaces the original and you have stopped the original's daemons, run", Command: streams.TakeOverCommand,
	}
}

func blamesWorker(h Holdup) bool { return h.Check == NoWorker || h.Check == WorkerStuck }

// relay reports why no relay is publishing. jobs are the problems of the subjects.
func (f Facts) relay(jobs []Holdup) []Holdup {
	h, d := f.outage(NoRelay, "No relay is running.", "Start one with", startRelay), f.lastRelay()
	switch o := f.Outbox; {
	case o.PausedUntil != nil:
		h = f.outage(RelayPaused, "The relay is paused"+f.until(*o.PausedUntil)+".", "Resume it with", "jetbox resume relay")
		h.Why += choose(len(f.Subjects) > 0, " Jobs that are waiting for their turn are not released.", "") +
			choose(errors.Is(f.away, locate.ErrPaused), " Published jobs are waiting too, because the embedded NATS server was stopped during the pause.", "")
		return []Holdup{f.withWithheld(h)}
	case o.Leader != "" && (f.NATS == "" || f.relayLacksPostgres()) && d.Details.Trouble != "" && !f.hasUnusableStream():
		h.Check, h.What = RelayTrouble, "The relay cannot publish."
	case f.ReadOnly != "" && !f.Standby && slices.ContainsFunc(jobs, blamesWorker), o.Leader == "" && (f.Standby || f.ReadOnly != ""):
		return []Holdup{f.readOnly()}
	case o.Leader != "":
		return nil
	case d.Kind != "" && !d.Details.Ended:
		h.What, h.Next = "No relay is the leader.", "Check its log, or start another relay"
		h.Why += " A relay on " + d.Host + " sent its last heartbeat " + words.Ago(d.Silent) + ". Heartbeats are a minute apart."
		if f.NATS != "" && !f.Embedded {
			h.Next, h.Command = "Check NATS first, because a relay cannot become the leader without it", ""
		}
	}
	return []Holdup{withReport(f.withWithheld(h), d)}
}

// outage returns a problem that keeps jobs in the outbox.
func (f Facts) outage(check, what, next, command string) Holdup {
	return Holdup{Level: Stopped, Check: check, What: what, Why: f.pending("New jobs will stay in the outbox."), Next: next, Command: command, Messages: f.Outbox.Pending, Unpublished: true}
}

func (f Facts) hasUnusableStream() bool {
	return slices.ContainsFunc(f.Streams, func(s Stream) bool { return s.Gone || s.Full })
}

// isPublishing reports whether a relay is the leader and can reach NATS.
func (f Facts) isPublishing() bool {
	return f.Outbox.Leader != "" && f.Outbox.PausedUntil == nil && f.NATS == ""
}

// readOnly returns the problem to report for a read-only database. It ignores the errors that processes have reported, because
// processes cannot update their reports in such a database.
func (f Facts) readOnly() Holdup {
	h := Holdup{Level: Stopped, Check: ReadOnly, What: "The database is read-only.", Why: f.pending("Jobs can be neither enqueued nor processed."), Messages: f.Outbox.Pending, Unpublished: true}
	if f.Standby {
		h.Why += " This server is a standby."
		h.Next = "Point DATABASE_URL at the primary, or promote this server"
		return h
	}
	h.Why += " default_transaction_read_only is on."
	h.Next, h.Command = "Check whether the disk is full or the database is being moved, then turn default_transaction_read_only off", f.ReadOnly
	return h
}

// withReport adds the error that d has reported, if any, to h. It replaces the advice, because a new process would have the same problem.
func withReport(h Holdup, d daemon.Alive) Holdup {
	if d.Details.Trouble != "" {
		h.LacksPostgres = d.Details.LacksPostgres()
		h.Why += choose(d.Details.Ended, " The last "+d.Kind+" exited "+words.Ago(d.Silent), " A "+d.Kind+" is running, but reports an error") + ": " + strings.ReplaceAll(d.Details.Trouble, "\n", "; ") + "."
		h.Next, h.Command = choose(d.Details.Ended, "Fix the error, and restart the "+d.Kind, "Fix the error. The "+d.Kind+" then recovers automatically, but needs a restart if you change its settings"), ""
	}
	return h
}

// lastRelay returns the leader's heartbeat or, without a leader, that of a relay that was seen recently or has exited with an error. It
// returns the zero value if there is none, as with a relay in a Go program.
func (f Facts) lastRelay() daemon.Alive {
	for _, d := range f.Daemons {
		if d.Kind == "relay" && !d.Dead() && (f.Outbox.Leader == "" || d.Name == f.Outbox.Leader && !d.Details.Ended) {
			return d
		}
	}
	return daemon.Alive{}
}

// hasNeverRun reports whether no relay has published from this database, and no NATS server is configured or was found.
func (f Facts) hasNeverRun() bool {
	return errors.Is(f.away, locate.ErrUnset) && len(f.current) == 0 && f.Outbox.Leader == ""
}

// relayLacksPostgres reports whether Postgres is refusing connections from the leader, or from another relay if there is no leader.
func (f Facts) relayLacksPostgres() bool {
	return f.lastRelay().Details.LacksPostgres()
}

// until describes the remaining duration of a pause. It returns "" for an indefinite pause.
func (f Facts) until(end time.Time) string {
	left := end.Sub(f.At)
	if left > Forever {
		return ""
	}
	return " for another " + words.Span(left)
}

// pending describes the outbox backlog. If the outbox is empty, it returns the fallback text in its argument.
func (f Facts) pending(otherwise string) string {
	if f.Outbox.Pending == 0 {
		return otherwise
	}
	return waits(f.Outbox.Pending, f.Outbox.OldestPendingAge, "to be published")
}

// waits returns a sentence such as "3 jobs are waiting in stream JOBS (the oldest for at least 2 min)."
func waits(n int64, oldest time.Duration, where string) string {
	text := words.Count(n, "job is waiting", "jobs are waiting") + " " + where
	if oldest >= time.Second {
		text += " (" + choose(n == 1, "", "the oldest ") + "for at least " + words.Span(oldest) + ")"
	}
	return text + "."
}

// broker reports why NATS could not be read.
func (f Facts) broker() []Holdup {
	h := f.outage(NATSAway, "NATS is unreachable.", "Check that the server is running and that NATS_URL is correct", "")
	h.Why += " Error: " + f.NATS + "."
	switch {
	case f.Off.Found != "":
		h = f.outage(f.Off.Check, f.Off.Found+".", strings.ToUpper(f.Off.Fix[:1])+f.Off.Fix[1:], "")
	case f.NATS == "":
		return nil
	case errors.Is(f.away, nats.ErrPermissionViolation):
		h.What, h.Next = "The NATS user lacks a permission.", "Allow the subject in the error. If it begins with _INBOX_, and the user may subscribe to _INBOX.>, "+
			"you can instead set NATS_INBOX_PREFIX=_INBOX for every jetbox process"
	case errors.Is(f.away, streams.ErrConfig):
		h.What, h.Next = "The NATS server is too old.", "Upgrade it"
	case errors.Is(f.away, locate.ErrOverridden):
		h.What, h.Next = "The server in NATS_URL is unreachable, and this database does not use it.", "Unset NATS_URL"
	case f.relayLacksPostgres() || f.hasNeverRun() || f.Embedded && f.Outbox.Leader == "":
		return nil // the relay's problem is reported instead, because an embedded server needs a working relay
	case f.Embedded:
		h.What = "The embedded NATS server of the leader, " + f.Outbox.Leader + ", is unreachable."
		h.Next = "Make sure that another jetbox up is running to take over, and check the leader's log. " +
			"If jobs are running, only this command is cut off: give it a DATABASE_URL without a pooler in transaction mode"
	case strings.Contains(strings.ToLower(f.NATS), "authorization"):
		h.What, h.Next = "NATS rejected the credentials.", "Set valid NATS credentials with NATS_USER, NATS_CREDS or NATS_NKEY"
	}
	return []Holdup{h}
}

// unusableStreams reports the declared streams that are full or do not exist.
func (f Facts) unusableStreams() (list []Holdup) {
	relay := f.lastRelay()
	for _, s := range f.Streams {
		h := f.outage(StreamGone, "Stream "+s.Name+" does not exist.", "Start a relay, which creates the stream unless it runs with --streams verify", startRelay)
		switch {
		case s.Full:
			h = f.outage(StreamFull, "Stream "+s.Name+" is full.", "Start more workers, resume any paused consumers, or raise max_msgs and max_bytes in jetbox.yaml", "")
		case !s.Gone, f.Outbox.Leader == "" && relay.Kind != "": // that relay's own problem explains why the stream is missing
			continue
		case f.Outbox.Leader == "":
		case relay.Details.Trouble == "" && (len(f.current) > 0 && !slices.Contains(f.current, s.Name) || f.Embedded && f.Outbox.OldestPendingAge < lasting):
			h = Holdup{
				Level: Slow, Check: StreamGone, What: "Stream " + s.Name + " does not exist yet.", Why: "The leader is using a different jetbox.yaml or NATS server.",
				Next: "Run this command with the leader's jetbox.yaml and NATS_URL, or finish the deployment",
			}
		default:
			h = withReport(f.outage(StreamGone, "Stream "+s.Name+" does not exist, and the relay has not created it.", "Check the relay's log", ""), relay)
		}
		h.Stream = s.Name
		list = append(list, h)
	}
	return list
}

// refused reports the subjects that a stream does not accept, although they are declared.
func (f Facts) refused() (list []Holdup) {
	for _, s := range f.Streams {
		for _, u := range s.Refused {
			list = append(list, Holdup{
				Level: Stopped, Check: StreamRefuses, Stream: s.Name, Subject: u.Subject,
				What: "Stream " + s.Name + " does not accept " + u.Subject + ", because another program has set its subjects.",
				Why:  waits(u.Messages, 0, "in Postgres"), Next: "To change the stream, " + s.Fix + ", and restart the relay", Messages: u.Messages,
			})
		}
	}
	return list
}

// behind reports a leader whose backlog is old, although nothing visible blocks it.
func (f Facts) behind() []Holdup {
	if !f.isPublishing() || f.hasUnusableStream() || f.Outbox.OldestPendingAge < time.Minute {
		return nil
	}
	return []Holdup{{Level: Slow, Check: Behind, What: "The relay is falling behind.", Why: f.pending(""), Next: "Check the relay's log and the write latency of NATS", Messages: f.Outbox.Pending, Unpublished: true}}
}

// standIns reports the streams that have been replaced by an in-memory stand-in. Their messages are processed as usual.
func (f Facts) standIns() (list []Holdup) {
	for _, s := range f.Streams {
		if s.StandIn && !s.Past {
			list = append(list, Holdup{
				Level: Slow, Check: StreamFiles, Stream: s.Name, What: "Stream " + s.Name + " is kept in memory instead of on disk.",
				Why: "NATS restarted without the stream. jetbox cannot tell whether the disk was lost or the encryption key is wrong, and " +
					"creating the stream on disk would delete files that the right key can still read. Jobs are still processed, and are " +
					"republished after each restart of NATS.",
				Next: "If the key is wrong, restart NATS with the right one. If the server is new or has lost its disk, run", Command: streams.RecreateCommand,
			})
		}
	}
	return list
}

func choose(is bool, yes, no string) string {
	if is {
		return yes
	}
	return no
}
