package holdups

import (
	"errors"

	"github.com/jetboxhq/jetbox/internal/admin/locate"
)

// A database that is served by jetbox up or package embedded has no separate relay, worker or NATS server to start or
// configure, so the advice differs.

// unreachableLeader returns the problem to report when the embedded NATS server is unreachable.
func (f Facts) unreachableLeader() []Holdup {
	h := Holdup{
		Level: Stopped, Check: NATSAway, Messages: f.Outbox.Pending,
		Why: f.pending("New jobs will stay in the outbox.") + " Error: " + f.NATS + ".",
	}
	switch {
	case errors.Is(f.away, locate.ErrOverridden):
		h.What = "The server in NATS_URL is unreachable, and this database does not use it."
		h.Why = "This database uses the NATS server that is embedded in jetbox up, so the address changes at each failover."
		h.Next = "Unset NATS_URL"
	case f.Outbox.Leader == "":
		// Without a leader there is no server to reach. Facts.relay gives the advice for that case.
		return nil
	default:
		h.What = "The embedded NATS server of the leader, " + f.Outbox.Leader + ", is unreachable."
		h.Next = "Make sure that another jetbox up is running to take over. If the leader is on another machine, start it with --advertise"
	}
	return []Holdup{h}
}

// forEmbedded adapts h to the embedded setup, by replacing any advice to start a separate relay or worker.
func (f Facts) forEmbedded(h Holdup) Holdup {
	if h.Command != startRelay && h.Command != startWorker {
		return h
	}
	h.Command = "jetbox up"
	switch {
	case h.Next == nextStartWorker:
		h.Next, h.Command = "Start a process that has a handler for these jobs, in jetbox.yaml or in your Go program", ""
	case h.Next == nextStartRelay || h.Check == StreamGone:
		h.Next = "Start the Go program that embeds jetbox, or run"
	}
	return h
}
