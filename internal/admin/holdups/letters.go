package holdups

import (
	"context"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/deadletter"
	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/internal/words"
)

// This file has the checks for dead letters, which need an operator and may block later messages with the same key.

// heldKeysSQL counts the uncancelled messages that are blocked by a dead letter with the same key. It examines at most 20,000
// messages.
const heldKeysSQL = `
WITH letter AS (
	SELECT id, message_id, pattern, line FROM jetbox.waiting WHERE due_at = 'infinity' AND pattern IN (SELECT s.pattern FROM jetbox.subject s WHERE s.ordered AND NOT s.skip_dead) LIMIT 101
), held AS (
	SELECT l.*, b.n, (SELECT regexp_replace(split_part(d.reason, E'\n', 1), '` + deadletter.AttemptPrefix + `', '') FROM jetbox.dead_letter d WHERE d.message_id = l.message_id LIMIT 1) AS reason,
		(SELECT ` + deadletter.LastResponseSQL + ` FROM jetbox.dead_letter d WHERE d.message_id = l.message_id LIMIT 1) AS response,
		EXISTS (SELECT FROM jetbox.dead_letter d WHERE d.message_id = l.message_id AND d.followed) AS followed
	FROM letter l CROSS JOIN LATERAL (SELECT count(*) AS n FROM (
		SELECT FROM jetbox.live_waiting w WHERE w.pattern = l.pattern AND w.line = l.line AND w.id > l.id
			AND NOT EXISTS (SELECT FROM jetbox.inbox i WHERE i.message_id = w.message_id OFFSET 0)
		LIMIT (SELECT 20000 / count(*) FROM letter)) w) b
	WHERE b.n > 0
)
SELECT pattern, count(*) AS keys, sum(n)::bigint AS messages,
	(array_agg(line ORDER BY n DESC, id))[1] AS key, (array_agg(message_id ORDER BY n DESC, id))[1] AS letter,
	CASE WHEN min(reason) = max(reason) THEN min(reason) ELSE '' END AS reason, coalesce((array_agg(response ORDER BY n DESC, id))[1], '') AS response,
	bool_or(followed) AS followed
FROM held GROUP BY pattern ORDER BY messages DESC LIMIT 20`

// HeldKeys summarizes the keys of an ordered subject that are blocked by dead letters.
type HeldKeys struct {
	Pattern  string
	Keys     int64 // only a lower bound if it exceeds heldCap
	Messages int64
	Key      string    // the key with the most blocked messages
	Letter   uuid.UUID // the dead letter that blocks Key
	Reason   string    // the reason that all these letters share, or "" if their reasons differ
	Response string    // the endpoint's response to the last attempt of Letter
	Followed bool      // the on_dead step of one of these letters has been sent
}

// keys reports dead letters that block later messages with the same key.
func (f Facts) keys() (list []Holdup) {
	for _, k := range f.Held {
		h := Holdup{
			Level: Stopped, Check: HeldKey, Subject: k.Pattern, What: "A dead letter is blocking key " + k.Key + " of " + k.Pattern + ".",
			Why: words.Count(k.Messages, "job is waiting", "jobs are waiting") + " behind it.", Next: "Redrive or discard it",
			Command: "jetbox dead redrive " + k.Letter.String(), Messages: k.Messages,
		}
		if k.Reason != "" {
			h.Why += " It failed with “" + k.Reason + "”."
			h.Next = remedy(k.Reason) + ", then redrive or discard it"
		}
		if k.Keys > 1 {
			h.What = "Dead letters are blocking " + words.Capped(k.Keys, heldCap) + " keys of " + k.Pattern + "."
			h.Why = words.Count(k.Messages, "job is waiting", "jobs are waiting") + " behind them."
			h.Next = "Redrive or discard them, starting with key " + k.Key
			if k.Reason != "" {
				h.Why += " All failed with “" + k.Reason + "”."
				h.Next, h.Command = remedy(k.Reason)+", then redrive them", "jetbox dead redrive --all --subject "+words.Quoted(k.Pattern)
				if f.Dead > k.Keys {
					h.Command += " --error " + words.Quoted(k.Reason)
				}
			}
		}
		if k.Followed {
			h.Next = "An on_dead step has been sent, and a redrive would not undo it. Discard each dead letter whose step has replaced its job, and redrive the others"
			h.Command = "jetbox dead show " + k.Letter.String()
		}
		h.Why += responded(k.Response, k.Keys)
		list = append(list, unlessHopeless(h, k.Reason, k.Letter))
	}
	return list
}

// hopeless matches the reasons of dead letters that would fail again after a redrive, whatever has been fixed.
var hopeless = regexp.MustCompile(`^(its large payload is not in this database|the outbox refuses this event)`)

// unlessHopeless returns h unchanged, unless reason shows that a redrive would fail again. In that case, it replaces the
// advice to redrive with advice to discard the dead letter.
func unlessHopeless(h Holdup, reason string, letter uuid.UUID) Holdup {
	if strings.HasPrefix(reason, inbox.ErrForgotten.Error()) {
		h.Next, h.Command = "The job may already have run. Discard the dead letter if it has, and otherwise force a redrive", "jetbox dead redrive --force "+letter.String()
	} else if hopeless.MatchString(reason) {
		h.Next, h.Command = "A redrive would fail again. Check jetbox dead list for similar dead letters. Send a new job for any work that is still needed. "+
			"It will run after the jobs that are already waiting. Then discard the dead letter", "jetbox dead discard "+letter.String()
	}
	return h
}

const (
	lately     = 24 * time.Hour // how long a dead letter is reported as a problem
	amongDied  = 200            // how many of the newest letters are grouped
	diedGroups = 3              // the maximum number of groups to report
)

// readDied groups recent dead letters by reason.
func (f *Facts) readDied(ctx context.Context, conn *pgx.Conn) (err error) {
	if f.Dead == 0 {
		return nil
	}
	f.Died, err = deadletter.Groups(ctx, conn, deadletter.Filter{Start: deadletter.Place{DiedAt: f.At.Add(-lately)}}, amongDied)
	return err
}

// died reports recent dead letters that do not block other messages.
func (f Facts) died() (list []Holdup) {
	var read, omitted int64
	for _, g := range f.Died {
		read += g.Letters
	}
	for _, g := range f.Died {
		held := func(k HeldKeys) bool {
			return (g.Letters <= k.Keys || k.Keys > 1 && k.Reason != "") && // otherwise the advice for k omits some of these letters
				streams.Covers(k.Pattern, g.Subject) && (strings.Contains(g.Newest, k.Reason) || strings.Contains(k.Reason, g.Newest))
		}
		if slices.ContainsFunc(f.Held, held) {
			continue
		}
		if len(list) == diedGroups {
			omitted += g.Letters
			continue
		}
		fix := remedy(g.Newest)
		accepts := func(s Stream) bool {
			return !slices.Contains(f.past, s.Name) && streams.AnyCovers(s.carried(), g.Subject)
		}
		if strings.HasPrefix(g.Newest, "no declared stream") && slices.ContainsFunc(f.Streams, accepts) {
			fix = "A stream accepts the subject now. Check that the work is still needed"
		}
		h := Holdup{
			Level: Stopped, Check: DeadLetters, Consumer: g.Consumer, Subject: g.Subject, Messages: g.Letters, Error: g.Reason,
			What: "A job on " + g.Subject + " is a dead letter.", Why: "It failed with “" + g.Newest + "” " + words.Ago(f.At.Sub(g.Last)) + "." + responded(g.Response, g.Letters),
			Next: fix + ", then redrive it", Command: "jetbox dead redrive " + g.Example.String(),
		}
		if g.Letters > 1 || read == amongDied && f.Dead > read {
			h.What = choose(read == amongDied, "At least ", "") + words.Count(g.Letters, "job on "+g.Subject+" is a dead letter.", "jobs on "+g.Subject+" are dead letters.")
			h.Why = "They failed with " + choose(g.Alike, "“", "errors that differ in their numbers, such as “") + g.Newest + "”, most recently " + words.Ago(f.At.Sub(g.Last)) + "." + responded(g.Response, g.Letters)
			h.Next, h.Command = fix+", then redrive them", "jetbox dead redrive --subject "+words.Quoted(g.Subject)
			if !g.Alike {
				h.Next = "Compare the errors with jetbox dead list --each. " + h.Next
			}
			h = f.onlyGroup(h, g, f.Dead > read)
		}
		list = append(list, unlessHopeless(h, g.Newest, g.Example))
	}
	if omitted > 0 {
		list = append(list, Holdup{
			Level: Stopped, Check: DeadLetters, Messages: omitted, What: "There are more dead letters.", Next: "List them", Command: "jetbox dead list",
			Why: choose(read == amongDied, "At least ", "") + words.Count(omitted, "job has", "jobs have") + " failed on other subjects or with other errors.",
		})
	} else if read == amongDied && f.Dead > read && len(list) > 0 {
		list[len(list)-1].Why += " Only the newest " + words.Number(read) + " dead letters were examined. Older ones may have other subjects or errors: see jetbox dead list."
	}
	return list
}

// onlyGroup narrows the command in h, which redrives a whole subject, to the dead letters of g. The argument "more" means that f.Died
// does not cover all dead letters.
func (f Facts) onlyGroup(h Holdup, g deadletter.Group, more bool) Holdup {
	others := slices.DeleteFunc(slices.Clone(f.Died), func(o deadletter.Group) bool { return o.Subject != g.Subject || o.Reason == g.Reason })
	switch {
	case slices.ContainsFunc(others, func(o deadletter.Group) bool { return strings.Contains(o.Reason, g.Reason) }):
		h.Next += " by ID, because other dead letters contain the same error text. To list the IDs"
		h.Command = "jetbox dead list --each --subject " + words.Quoted(g.Subject)
	case more || len(others) > 0:
		h.Command += " --error " + words.Quoted(choose(g.Alike && g.Response == "" && len(g.Newest) <= 200, g.Newest, g.Reason))
	}
	return h
}

// responded returns a sentence that quotes an endpoint's error response to one of n messages, or "" if the response was empty.
func responded(response string, n int64) string {
	return choose(response == "", "", choose(n == 1, " The", " For one of them, the")+" endpoint said: “"+response+"”.")
}
