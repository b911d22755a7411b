// Package holdups diagnoses problems that block or delay messages. Read collects Facts from Postgres and NATS, and Find turns them
// into descriptions with advice. Package message explains what an individual message is waiting for.
package holdups

import (
	"cmp"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/jetboxhq/jetbox/internal/admin/daemon"
	"github.com/jetboxhq/jetbox/internal/admin/locate"
	"github.com/jetboxhq/jetbox/internal/streams"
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

// These texts are the advice that forEmbedded replaces for the embedded setup.
const (
	startRelay      = "jetbox relay"
	startWorker     = "jetbox worker"
	nextStartRelay  = "Start one with"
	nextStartWorker = "Start a worker with"
)

// Find returns the problems that f reveals, most severe first.
func Find(f Facts) []Holdup {
	if f.Original != "" { // the streams and consumers belong to the original
		return []Holdup{f.copyOfOriginal()}
	}
	jobs := f.jobs()
	list := slices.Concat(f.locks(), f.embeddedServers(), f.relay(jobs), f.broker(), f.refused(), f.subscriptions(), f.unconsumed(), f.pauses(), jobs, f.eventConsumers(jobs),
		f.keys(), f.died(), f.transactions(), f.behind(), f.standIns())
	if slices.ContainsFunc(list, func(h Holdup) bool { return h.Check == ReadOnly }) { // workers cannot process messages in a read-only database
		list = slices.DeleteFunc(list, blamesWorker)
	}
	if f.Embedded || f.hasNeverRun() {
		for i, h := range list {
			list[i] = f.forEmbedded(h)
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
		Level: Stopped, Check: Copy, What: "This database is a copy of database " + name + ", and uses the same NATS.", Messages: f.Outbox.Pending,
		Why:  f.pending("New jobs will stay in the outbox.") + " Its daemons are waiting, so that they do not run the original's jobs.",
		Next: "Give the copy a NATS server of its own. If the copy replaces the original, stop the original's daemons, and then run", Command: streams.TakeOverCommand,
	}
}

func blamesWorker(h Holdup) bool { return h.Check == NoWorker || h.Check == WorkerStuck }

// relay reports why no relay is publishing. jobs are the problems of the subjects.
func (f Facts) relay(jobs []Holdup) []Holdup {
	switch o := f.Outbox; {
	case o.PausedUntil != nil:
		return []Holdup{{
			Level: Stopped, Check: RelayPaused, What: "The relay is paused" + f.until(*o.PausedUntil) + ".",
			Why: f.whoPaused("") + f.pending("New jobs stay in the outbox.") + choose(len(f.Subjects) > 0, " Jobs that are waiting for their turn are not released.", "") +
				choose(errors.Is(f.away, locate.ErrPaused), " Published jobs are waiting too, because the embedded NATS server was stopped during the pause.", ""),
			Next: "Resume it with", Command: "jetbox resume relay", Messages: o.Pending,
		}}
	case o.Leader != "" && (f.NATS == "" || f.relayLacksPostgres()) && f.trouble(o.Leader) != "" && !slices.ContainsFunc(f.Streams, func(s Stream) bool { return s.Gone || s.Full }):
		return []Holdup{{
			Level: Stopped, Check: RelayTrouble, What: "The relay cannot publish.",
			Why: f.pending("New jobs will stay in the outbox.") + " It reports: " + f.trouble(o.Leader) + ".", Next: remedy(f.trouble(o.Leader)) + ". The relay then recovers automatically", Messages: o.Pending,
		}}
	case f.ReadOnly != "" && !f.Standby && slices.ContainsFunc(jobs, blamesWorker), o.Leader == "" && (f.Standby || f.ReadOnly != ""):
		return []Holdup{f.readOnly()}
	case o.Leader == "":
		return []Holdup{f.orRelay(Holdup{
			Level: Stopped, Check: NoRelay, What: "No relay is running.",
			Why: f.pending("New jobs will stay in the outbox."), Next: nextStartRelay, Command: startRelay, Messages: o.Pending,
		})}
	}
	return nil
}

// isPublishing reports whether a relay is the leader and can reach NATS.
func (f Facts) isPublishing() bool {
	return f.Outbox.Leader != "" && f.Outbox.PausedUntil == nil && f.NATS == ""
}

// readOnly returns the problem to report for a read-only database. It ignores the errors that processes have reported, because
// processes cannot update their reports in such a database.
func (f Facts) readOnly() Holdup {
	h := Holdup{Level: Stopped, Check: ReadOnly, What: "The database is read-only.", Why: f.pending("Jobs can be neither enqueued nor processed."), Messages: f.Outbox.Pending}
	if f.Standby {
		h.Why += " This server is a standby."
		h.Next = "Point DATABASE_URL at the primary, or promote this server"
		return h
	}
	h.Why += " default_transaction_read_only is on."
	h.Next, h.Command = "Check whether the disk is full or the database is being moved, then turn default_transaction_read_only off", f.ReadOnly
	return h
}

// orRelay returns a more specific version of h if a relay has exited with an error, or was seen recently but is not the leader.
func (f Facts) orRelay(h Holdup) Holdup {
	d := f.lastRelay()
	if d == nil {
		return h
	}
	if d.Details.Ended {
		h.Why += " The last relay exited " + words.Ago(d.Silent) + ": " + strings.ReplaceAll(d.Details.Trouble, "\n", "; ") + "."
		h.Next = "Fix the error, and restart the relay"
		return h
	}
	h.What = "No relay is the leader."
	h.Why += " A relay on " + d.Host + " sent its last heartbeat " + words.Ago(d.Silent) + "." +
		choose(d.Silent > lasting, " Heartbeats are a minute apart, so it may have kept running after that.", "")
	h.Next = "Check its log, or start another relay"
	if says := f.trouble(d.Name); says != "" {
		// Report this relay's error instead of advising to start a relay, because a new relay would have the same problem.
		h.Why += " It reports: " + says + "."
		h.Next, h.Command = remedy(says)+". The relay then recovers automatically", ""
	} else if f.NATS != "" && !f.Embedded {
		h.Next, h.Command = "Check NATS first, because a relay cannot become the leader without it", ""
	}
	return h
}

// lastRelay returns a relay that was seen recently or has exited with an error, or nil if there is none.
func (f Facts) lastRelay() *daemon.Alive {
	for _, d := range f.Daemons {
		if d.Kind == "relay" && !d.Dead() {
			return &d
		}
	}
	return nil
}

// hasNeverRun reports whether no relay has published from this database, and no NATS server is configured or was found.
func (f Facts) hasNeverRun() bool {
	return errors.Is(f.away, locate.ErrUnset) && len(f.current) == 0 && f.Outbox.Leader == ""
}

// relayLacksPostgres reports whether Postgres is refusing connections from the leader, or from another relay if there is no leader.
func (f Facts) relayLacksPostgres() bool {
	d := f.lastRelay()
	return d != nil && strings.Contains(f.trouble(cmp.Or(f.Outbox.Leader, d.Name)), "connect to Postgres")
}

// orRefusal refines h with the reason why the leader has not created the stream. Starting another relay would not help in that case.
func (f Facts) orRefusal(h Holdup) Holdup {
	if f.Outbox.Leader == "" {
		return h
	}
	h.What = strings.TrimSuffix(h.What, ".") + ", and the relay has not created it."
	h.Next, h.Command = "Check the relay's log", "" // a relay in a Go program does not report its errors to the database
	if says := f.trouble(f.Outbox.Leader); says != "" {
		h.Why += " The relay reports: " + says + "."
		h.Next = "Fix the error. If you change jetbox.yaml, restart the relay"
	}
	return h
}

// trouble returns the error that a running process reports, on one line.
func (f Facts) trouble(name string) string {
	for _, d := range f.Daemons {
		if d.Name == name && !d.Dead() && !d.Details.Ended {
			return strings.ReplaceAll(d.Details.Trouble, "\n", "; ")
		}
	}
	return ""
}

// whoPaused returns a sentence that says who paused the consumer and when. An empty name means the relay. It returns "" if the pause
// was not made through jetbox.
func (f Facts) whoPaused(consumer string) string {
	for _, p := range f.Pauses {
		if p.Consumer == consumer {
			return p.Actor + " paused it " + words.Ago(f.At.Sub(p.At)) + ". "
		}
	}
	return ""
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

func (f Facts) broker() (list []Holdup) {
	if f.Off.Found != "" {
		return []Holdup{{
			Level: Stopped, Check: f.Off.Check, What: f.Off.Found + ".", Why: f.pending("New jobs will stay in the outbox."),
			Next: strings.ToUpper(f.Off.Fix[:1]) + f.Off.Fix[1:], Messages: f.Outbox.Pending,
		}}
	}
	if f.NATS != "" && f.relayLacksPostgres() || f.hasNeverRun() {
		return nil // the relay's problem is reported instead, because the relay may be meant to run an embedded server
	}
	if f.NATS != "" && f.Embedded {
		return f.unreachableLeader()
	}
	if f.NATS != "" {
		refused := strings.Contains(strings.ToLower(f.NATS), "authorization")
		return []Holdup{{
			Level: Stopped, Check: NATSAway, What: choose(refused, "NATS rejected the credentials.", "NATS is unreachable."), Why: f.pending("New jobs will stay in the outbox.") + " Error: " + f.NATS + ".",
			Next: choose(refused, remedy(f.NATS), "Check that the server is running and that NATS_URL is correct") +
				choose(errors.Is(f.away, locate.ErrUnset), ". If you use jetbox up, check its log, because it has not announced its embedded server", ""), Messages: f.Outbox.Pending,
		}}
	}
	for _, s := range f.Streams {
		switch {
		case s.Gone && f.Outbox.Leader == "" && f.lastRelay() != nil:
			// The relay's own problem is reported separately, and explains why the stream is missing.
		case s.Gone && f.Outbox.Leader != "" && f.trouble(f.Outbox.Leader) == "" && len(f.current) > 0 && !slices.Contains(f.current, s.Name):
			list = append(list, Holdup{
				Level: Slow, Check: StreamGone, Stream: s.Name, What: "Stream " + s.Name + " does not exist yet.",
				Why:  "The leader is using a different jetbox.yaml, which declares " + strings.Join(f.current, ", ") + ".",
				Next: "Finish the deployment, so that a relay with your jetbox.yaml becomes the leader",
			})
		case s.Gone && f.Embedded && f.Outbox.Leader != "" && f.trouble(f.Outbox.Leader) == "" && f.Outbox.OldestPendingAge < lasting:
			list = append(list, Holdup{
				Level: Slow, Check: StreamGone, Stream: s.Name, What: "Stream " + s.Name + " does not exist yet.",
				Why:  "The leader is using its embedded NATS server, and NATS_URL may point to another server.",
				Next: "If you are switching to an external NATS, finish the deployment. Otherwise run this command without NATS_URL",
			})
		case s.Gone:
			list = append(list, f.orRefusal(Holdup{
				Level: Stopped, Check: StreamGone, Stream: s.Name, What: "Stream " + s.Name + " does not exist.", Why: f.pending("Its jobs will stay in the outbox."),
				Next: "Start a relay, which creates the stream unless it runs with --streams verify", Command: startRelay, Messages: f.Outbox.Pending,
			}))
		case s.Full:
			paused := slices.ContainsFunc(s.Consumers, func(c Consumer) bool { return c.Paused && c.Waiting > 0 })
			list = append(list, Holdup{
				Level: Stopped, Check: StreamFull, Stream: s.Name, What: "Stream " + s.Name + " is full.",
				Why: f.pending("It holds " + words.Count(s.Messages, "message", "messages") + ". New jobs will stay in the outbox."),
				Next: choose(paused, "Resume its paused consumers", "Start more workers") + ", or raise max_msgs and max_bytes in jetbox.yaml" +
					choose(paused || len(s.BySubject) == 0, "", ". If you pause or limit a subject, its backlog moves to Postgres"), Messages: f.Outbox.Pending,
			})
		}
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
	o := f.Outbox
	h := Holdup{Level: Slow, Check: Behind, What: "The relay is falling behind.", Why: f.pending(""), Next: "Check the relay's log and the write latency of NATS", Messages: o.Pending}
	switch {
	case !f.isPublishing() || slices.ContainsFunc(f.Streams, func(s Stream) bool { return s.Gone || s.Full }):
		return nil
	case o.OldestPendingAge < time.Minute:
		return nil
	}
	return []Holdup{h}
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
