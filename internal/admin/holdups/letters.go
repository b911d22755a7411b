package holdups

import (
	"context"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/deadletter"
	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/internal/words"
)

// What is wrong with dead letters: they do not go on, and later messages of their key may wait for them.

// heldKeysSQL counts what waits behind dead letters that hold up their key, and is not cancelled.
// It looks at 20,000 messages at most.
const heldKeysSQL = `
WITH letter AS (
	SELECT id, message_id, pattern, line FROM jetbox.waiting WHERE due_at = 'infinity' LIMIT 101
), held AS (
	SELECT l.*, b.n, (SELECT regexp_replace(split_part(d.reason, E'\n', 1), '^attempt [0-9]+ of [0-9]+ failed: ', '') FROM jetbox.dead_letter d WHERE d.message_id = l.message_id LIMIT 1) AS reason
	FROM letter l CROSS JOIN LATERAL (SELECT count(*) AS n FROM (
		SELECT FROM jetbox.waiting w WHERE w.pattern = l.pattern AND w.line = l.line AND w.id > l.id
			AND NOT EXISTS (SELECT FROM jetbox.inbox i WHERE i.message_id = w.message_id OFFSET 0)
		LIMIT (SELECT 20000 / count(*) FROM letter)) w) b
	WHERE b.n > 0
)
SELECT pattern, count(*) AS keys, sum(n)::bigint AS messages,
	(array_agg(line ORDER BY n DESC, id))[1] AS key, (array_agg(message_id ORDER BY n DESC, id))[1] AS letter,
	CASE WHEN min(reason) = max(reason) THEN min(reason) ELSE '' END AS reason
FROM held GROUP BY pattern ORDER BY messages DESC LIMIT 3`

// HeldKeys are keys of ordered subjects that wait behind a dead letter.
type HeldKeys struct {
	Pattern  string
	Keys     int64 // above heldCap there are more than were counted
	Messages int64
	Key      string    // the one with the most messages
	Letter   uuid.UUID // its dead letter
	Reason   string    // of all these letters; empty if they differ
}

// keys finds dead letters that later messages of their key wait for.
func (f Facts) keys() (list []Holdup) {
	for _, k := range f.Held {
		h := Holdup{
			Level: Stopped, Check: HeldKey, Subject: k.Pattern, What: "A dead letter holds up key " + k.Key + " of " + k.Pattern + ".",
			Why: words.Count(k.Messages, "message waits", "messages wait") + " behind it.", Next: "Redrive or discard it",
			Command: "jetbox dead redrive " + k.Letter.String(), Messages: k.Messages,
		}
		if k.Reason != "" {
			h.Why += " It failed with “" + k.Reason + "”."
			h.Next = remedy(k.Reason) + ", then redrive or discard it"
		}
		if k.Keys > 1 {
			h.What = "Dead letters hold up " + words.Capped(k.Keys, heldCap) + " keys of " + k.Pattern + "."
			h.Why = words.Count(k.Messages, "message waits", "messages wait") + " behind them."
			h.Next = "Redrive or discard them, first that of key " + k.Key
			if k.Reason != "" {
				h.Why += " All failed with “" + k.Reason + "”."
				h.Next, h.Command = remedy(k.Reason)+", then redrive them", "jetbox dead redrive --all"+choose(strings.ContainsAny(k.Pattern, "*>"), "", " --subject "+k.Pattern)
			}
		}
		list = append(list, unlessHopeless(h, k.Reason, k.Letter))
	}
	return list
}

// hopeless matches the reasons of dead letters that would fail again after a redrive, whatever has been fixed.
var hopeless = regexp.MustCompile(`^(its ID is too old or too new|its large payload is not in this database|the outbox refuses this event)`)

// unlessHopeless returns h, but replaces its advice to redrive if that cannot succeed.
func unlessHopeless(h Holdup, reason string, letter uuid.UUID) Holdup {
	if hopeless.MatchString(reason) {
		h.Next, h.Command = "A redrive would fail again. If the work is still needed, send a new message. Then discard the dead letter", "jetbox dead discard "+letter.String()
	}
	return h
}

const (
	lately     = 24 * time.Hour // died letters are news for so long
	amongDied  = 200            // of the newest letters groups are made
	diedGroups = 3              // are shown
)

// readDied groups the letters that have died lately by their reason.
func (f *Facts) readDied(ctx context.Context, conn *pgx.Conn) (err error) {
	if f.Dead == 0 {
		return nil
	}
	f.Died, err = deadletter.Groups(ctx, conn, deadletter.Filter{Start: deadletter.Place{DiedAt: f.At.Add(-lately)}}, amongDied)
	return err
}

// died finds letters that nothing waits for, but perhaps a customer.
func (f Facts) died() (list []Holdup) {
	var read int64
	for _, g := range f.Died {
		read += g.Letters
	}
	for _, g := range f.Died {
		held := func(k HeldKeys) bool { return streams.Covers(k.Pattern, g.Subject) }
		if len(list) == diedGroups || slices.ContainsFunc(f.Held, held) {
			continue
		}
		h := Holdup{
			Level: Stopped, Check: DeadLetters, Consumer: g.Consumer, Subject: g.Subject, Messages: g.Letters, Error: g.Reason,
			What: "A message of " + g.Subject + " is a dead letter.", Why: "It failed with “" + g.Newest + "” " + words.Ago(f.At.Sub(g.Last)) + ".",
			Next: remedy(g.Newest) + ", then send it out again", Command: "jetbox dead redrive " + g.Example.String(),
		}
		if g.Letters > 1 {
			h.What = choose(read == amongDied, "At least ", "") + words.Number(g.Letters) + " messages of " + g.Subject + " are dead letters."
			h.Why = "They failed with “" + g.Newest + "”, the last one " + words.Ago(f.At.Sub(g.Last)) + "."
			h.Next, h.Command = remedy(g.Newest)+", then send them out again", "jetbox dead redrive --subject "+words.Quoted(g.Subject)
		}
		list = append(list, unlessHopeless(h, g.Newest, g.Example))
	}
	return list
}
