// Package holdups says what keeps messages from going on, in sentences with a next step: Read collects Facts from
// Postgres and NATS, and Find makes sentences of them. What one message waits for is said by package message.
package holdups

import (
	"slices"
	"strings"
	"time"

	"github.com/jetboxhq/jetbox/internal/admin/daemon"
	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/internal/words"
)

// The levels of a hold-up.
const (
	Stopped = "stopped" // messages do not go on until somebody acts
	Slow    = "slow"    // they go on, later than they should
)

// Holdup is one thing that holds messages up.
type Holdup struct {
	Level    string `json:"level"`
	Check    string `json:"check"` // stable, for programs
	What     string `json:"what"`  // names the thing
	Why      string `json:"why"`   // says what waits, and since when
	Next     string `json:"next"`  // what to do
	Command  string `json:"command,omitempty"`
	Messages int64  `json:"messages"`         // that are held up now; with none, the next ones will be
	Stream   string `json:"stream,omitempty"` // this and the next two are empty if it concerns several or none
	Consumer string `json:"consumer,omitempty"`
	Subject  string `json:"subject,omitempty"`
	Error    string `json:"error,omitempty"`   // that the messages share: jetbox retry and dead redrive find them by it
	Example  string `json:"example,omitempty"` // the ID of one of them
}

// The checks.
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
)

// The advice that forEmbedded replaces.
const (
	startRelay      = "jetbox relay"
	startWorker     = "jetbox worker"
	nextStartRelay  = "Start one"
	nextStartWorker = "Start a worker"
)

// Find returns what holds messages up, the worst first.
func Find(f Facts) []Holdup {
	list := slices.Concat(f.locks(), f.embeddedServers(), f.relay(), f.broker(), f.subscriptions(), f.workers(), f.untaken(), f.unconsumed(), f.failures(), f.overdue(), f.keys(), f.died(), f.limits(), f.missed(), f.transactions(), f.growth(), f.behind(), f.standIns())
	if f.Embedded {
		for i, h := range list {
			list[i] = forEmbedded(h)
		}
	}
	slices.SortStableFunc(list, func(a, b Holdup) int { return strings.Compare(b.Level, a.Level) }) // stopped before slow
	return list
}

func (f Facts) relay() []Holdup {
	switch o := f.Outbox; {
	case o.PausedUntil != nil:
		return []Holdup{{
			Level: Stopped, Check: RelayPaused, What: "The relay is paused" + f.until(*o.PausedUntil) + ".",
			Why: f.whoPaused("") + f.pending("New messages wait in the outbox."), Next: "Let it go on", Command: "jetbox resume relay", Messages: o.Pending,
		}}
	case o.Leader != "" && f.NATS == "" && f.trouble(o.Leader) != "" && !slices.ContainsFunc(f.Streams, func(s Stream) bool { return s.Gone || s.Full }):
		return []Holdup{{
			Level: Stopped, Check: RelayTrouble, What: "The relay cannot publish.",
			Why: f.pending("New messages will wait in the outbox.") + " It reports: " + f.trouble(o.Leader) + ".", Next: remedy(f.trouble(o.Leader)) + ". The relay then goes on by itself", Messages: o.Pending,
		}}
	case o.Leader == "" && (f.Standby || f.ReadOnly != ""):
		return []Holdup{f.readOnly()}
	case o.Leader == "":
		return []Holdup{f.orRelay(Holdup{
			Level: Stopped, Check: NoRelay, What: "No relay runs.",
			Why: f.pending("New messages will wait in the outbox."), Next: nextStartRelay, Command: startRelay, Messages: o.Pending,
		})}
	}
	return nil
}

// readOnly tells of a database that nobody can write to. What daemons last reported there is older.
func (f Facts) readOnly() Holdup {
	h := Holdup{Level: Stopped, Check: ReadOnly, What: "The database is read-only.", Why: f.pending("Nothing can be sent and nothing done."), Messages: f.Outbox.Pending}
	if f.Standby {
		h.Why += " This server is a standby."
		h.Next = "Name the primary in DATABASE_URL, or promote this server"
		return h
	}
	h.Why += " default_transaction_read_only is on."
	h.Next, h.Command = "See why: the disk may be full, or somebody moves the database. Then reset it", f.ReadOnly
	return h
}

// orRelay returns h, or what is known of a relay that has ended, or that was there a moment ago and does not lead.
func (f Facts) orRelay(h Holdup) Holdup {
	d := f.lastRelay()
	if d == nil {
		return h
	}
	if d.Details.Ended {
		h.Why += " The last one ended " + words.Ago(d.Silent) + ": " + strings.ReplaceAll(d.Details.Trouble, "\n", "; ") + "."
		h.Next = "Correct this error, and start it again"
		return h
	}
	h.What = "No relay leads."
	h.Why += " One on " + d.Host + " was there " + words.Ago(d.Silent) + "."
	h.Next = "Read its log, or start another one"
	if says := f.trouble(d.Name); says != "" { // which would keep another one from its work, too
		h.Why += " It reports: " + says + "."
		h.Next, h.Command = remedy(says)+". The relay then goes on by itself", ""
	}
	return h
}

// lastRelay returns a relay that was there a moment ago, or has ended with an error, or nil.
func (f Facts) lastRelay() *daemon.Alive {
	for _, d := range f.Daemons {
		if d.Kind == "relay" && !d.Dead() {
			return &d
		}
	}
	return nil
}

// orRefusal returns h, or why the relay that leads has not made the stream: another relay would not make it either.
func (f Facts) orRefusal(h Holdup) Holdup {
	if f.Outbox.Leader == "" {
		return h
	}
	h.What = strings.TrimSuffix(h.What, ".") + ", and the relay has not made it."
	h.Next, h.Command = "Read the relay's log", "" // a relay in a Go program reports nothing here
	if says := f.trouble(f.Outbox.Leader); says != "" {
		h.Why += " The relay reports: " + says + "."
		h.Next = "Correct this error. After a change of jetbox.yaml, start the relay again"
	}
	return h
}

// trouble is what keeps a daemon that runs from its work, on one line.
func (f Facts) trouble(name string) string {
	for _, d := range f.Daemons {
		if d.Name == name && !d.Dead() && !d.Details.Ended {
			return strings.ReplaceAll(d.Details.Trouble, "\n", "; ")
		}
	}
	return ""
}

// whoPaused says who has paused a consumer, or without a name the relay, and when. It is empty if nobody used jetbox for that.
func (f Facts) whoPaused(consumer string) string {
	for _, p := range f.Pauses {
		if p.Consumer == consumer {
			return p.Actor + " has paused it " + words.Ago(f.At.Sub(p.At)) + ". "
		}
	}
	return ""
}

// until says when a pause ends by itself.
func (f Facts) until(end time.Time) string {
	left := end.Sub(f.At)
	if left > Forever {
		return ""
	}
	return " for another " + words.Span(left)
}

// pending says what waits in the outbox, or otherwise where nothing does.
func (f Facts) pending(otherwise string) string {
	if f.Outbox.Pending == 0 {
		return otherwise
	}
	return waits(f.Outbox.Pending, f.Outbox.OldestPendingAge) + " to be published."
}

// waits is the beginning of a sentence: 3 messages wait, the oldest for 2 min.
func waits(n int64, oldest time.Duration) string {
	text := words.Count(n, "message waits", "messages wait")
	if oldest >= time.Second {
		text += ", " + choose(n == 1, "", "the oldest ") + "for " + words.Span(oldest) + ","
	}
	return text
}

func (f Facts) broker() (list []Holdup) {
	if f.Off.Found != "" {
		return []Holdup{{
			Level: Stopped, Check: f.Off.Check, What: f.Off.Found + ".", Why: f.pending("New messages will wait in the outbox."),
			Next: strings.ToUpper(f.Off.Fix[:1]) + f.Off.Fix[1:], Messages: f.Outbox.Pending,
		}}
	}
	if f.NATS != "" && f.Embedded {
		return f.unreachableLeader()
	}
	if f.NATS != "" {
		refused := strings.Contains(strings.ToLower(f.NATS), "authorization")
		return []Holdup{{
			Level: Stopped, Check: NATSAway, What: choose(refused, "NATS refuses the login.", "NATS does not answer."), Why: f.pending("New messages will wait in the outbox.") + " The error: " + f.NATS + ".",
			Next: choose(refused, remedy(f.NATS), "See whether the server runs, and what NATS_URL says"), Messages: f.Outbox.Pending,
		}}
	}
	for _, s := range f.Streams {
		switch {
		case s.Gone && f.Outbox.Leader == "" && f.lastRelay() != nil: // what is said of that relay is the cause
		case s.Gone:
			list = append(list, f.orRefusal(Holdup{
				Level: Stopped, Check: StreamGone, Stream: s.Name, What: "Stream " + s.Name + " does not exist.", Why: f.pending("Its messages will wait in the outbox."),
				Next: "Start a relay, which creates the stream unless it runs with --streams verify", Command: startRelay, Messages: f.Outbox.Pending,
			}))
		case s.Full:
			list = append(list, Holdup{
				Level: Stopped, Check: StreamFull, Stream: s.Name, What: "Stream " + s.Name + " is full.",
				Why:  f.pending("It holds " + words.Count(s.Messages, "message", "messages") + ". New ones will wait in the outbox."),
				Next: "Start more workers, or raise max_msgs and max_bytes in jetbox.yaml", Messages: f.Outbox.Pending,
			})
		}
	}
	return list
}

// standIns explains why a stream is in memory. Its messages are processed as usual.
func (f Facts) standIns() (list []Holdup) {
	for _, s := range f.Streams {
		if s.StandIn && !s.Past {
			list = append(list, Holdup{
				Level: Slow, Check: StreamFiles, Stream: s.Name, What: "Stream " + s.Name + " is kept in memory instead of on disk.",
				Why: "NATS restarted without it. jetbox cannot tell a lost disk from a wrong encryption key, and creating the stream on disk " +
					"would delete files that the right key can still read. Messages are still processed, and are republished after each restart of NATS.",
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
