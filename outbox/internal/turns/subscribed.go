package turns

import (
	"context"
	"fmt"
	"log/slog"
	"slices"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/nats/streams"
)

// A message normally keeps its turn until a consumer in this database has finished it. Subscribers have databases of their
// own, so an event that only they receive would keep its turn forever. Such an event is finished as soon as it has been
// released for publishing. Its successor enters the outbox later, so the stream has them in order.

const (
	// unreadSQL tells whether a message of the stream has a turn although no consumer in this database receives it, and
	// lists the stream's registered consumers.
	unreadSQL = `SELECT EXISTS (SELECT FROM jetbox.unread_turns($2)), ARRAY (SELECT name FROM jetbox.consumer WHERE stream = $1)`
	endSQL    = `SELECT jetbox.end_unread_turns($1)`
)

// findSubscribed updates the set of streams whose events are finished once they are released. A stream joins the set when
// a subscriber is seen. It leaves the set if it has a consumer that is not registered here, which may be calling
// jetbox.claim.
func (g *Giver) findSubscribed(ctx context.Context) error {
	for _, s := range g.Streams {
		if s.Config.Retention != jetstream.LimitsPolicy {
			continue
		}
		var unread bool
		var registered []string
		if err := g.conn.QueryRow(ctx, unreadSQL, s.Config.Name, s.Takes).Scan(&unread, &registered); err != nil {
			return fmt.Errorf("look for events without a consumer: %w", err)
		}
		if !unread && !s.Unread.Load() {
			continue
		}
		subscribed, others, err := streams.Readers(ctx, g.JS, s.Config.Name)
		if err != nil { // jetbox status reports the events that remain blocked
			g.Log.LogAttrs(ctx, slog.LevelDebug, "could not look for subscribers, will retry", slog.Any("error", err))
		} else if slices.ContainsFunc(others, func(name string) bool { return !slices.Contains(registered, name) }) {
			delete(g.subscribed, s.Takes)
		} else if subscribed {
			g.subscribed[s.Takes] = true
		}
		s.Unread.Store(g.subscribed[s.Takes] && len(registered) == 0)
	}
	return nil
}

// endSubscribed finishes the released events that only subscribers receive, and reports whether there were any.
func (g *Giver) endSubscribed(ctx context.Context) (ended bool, err error) {
	for takes := range g.subscribed {
		var some bool
		if err := g.conn.QueryRow(ctx, endSQL, takes).Scan(&some); err != nil {
			return false, fmt.Errorf("finish the events that only subscribers receive: %w", err)
		}
		ended = ended || some
	}
	return ended, nil
}
