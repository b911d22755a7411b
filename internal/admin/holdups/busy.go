package holdups

import (
	"slices"
	"strings"

	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/internal/words"
)

// isThrottled reports whether the handler is busy for particular keys rather than for all messages.
func (g Failing) isThrottled() bool { return len(g.Keys) > 0 && (g.OnlyKeys || g.Done.Messages > 0) }

// isUnder reports whether the rule s applies to a subject of g.
func (g Failing) isUnder(s SubjectStatus) bool {
	return s.Pattern != "" && slices.ContainsFunc(g.Subjects, func(subject string) bool { return streams.Covers(s.Pattern, subject) })
}

// nameKeys names the first three keys, and counts the others.
func nameKeys(keys []string) string {
	text := choose(len(keys) == 1, "key “", "keys “") + strings.Join(keys[:min(len(keys), 3)], "”, “") + "”"
	if len(keys) > 3 {
		text += " and " + words.Number(int64(len(keys)-3)) + " more"
	}
	return text
}

// remedyFor returns the advice for a group of failing messages.
func (f Facts) remedyFor(g Failing) string {
	host := called(g.Newest)
	unlimited := Failing{Subjects: slices.DeleteFunc(slices.Clone(g.Subjects), func(subject string) bool {
		return slices.ContainsFunc(f.Subjects, func(s SubjectStatus) bool { return s.PerSecond > 0 && streams.Covers(s.Pattern, subject) })
	})}
	switch {
	case host == "" || !strings.Contains(g.Newest, ": answered 429 "):
	case g.isThrottled():
		return "Check the quota that " + host + " applies to " + choose(len(g.Keys) == 1, "this key", "these keys")
	case len(g.Subjects) > 0 && len(unlimited.Subjects) == 0:
		return "Check the state of " + host + " and your quota. If it still refuses some calls under the subject's rate limit, lower per_second"
	default:
		// Recommend changing the existing rule, because a separate rule for the subject would override it.
		if i := slices.IndexFunc(f.Subjects, unlimited.isUnder); i >= 0 {
			pattern := f.Subjects[i].Pattern
			others := slices.DeleteFunc(unlimited.Subjects, func(subject string) bool { return streams.Covers(pattern, subject) })
			return "Check the state of " + host + " and your quota. If it accepts some calls but not this rate, add per_second to the rule for " + pattern +
				choose(len(others) > 0, ", and set it for "+words.Subjects(others, "")+" too", "")
		}
	}
	return remedy(g.Newest)
}

// waitsForHandler reports whether a busy or failing handler, rather than a limit, explains the backlog of s.
func (f Facts) waitsForHandler(s SubjectStatus) bool {
	return slices.ContainsFunc(f.Failing, func(g Failing) bool {
		return (g.Waits || g.Messages >= many) && g.isUnder(s) && (g.Done.Messages == 0 && !g.OnlyKeys || 2*g.Messages >= s.Waiting)
	})
}
