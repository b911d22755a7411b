package holdups

import (
	"context"
	"time"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/internal/words"
)

// SubjectPause is a pause that an operator or a bulk cancellation has set for a subject.
type SubjectPause struct {
	Pattern    string
	Key        string // empty if the pause applies to all keys
	Until      time.Time
	Actor      string
	PausedAt   time.Time
	Cancelling bool  // the pause was set by a bulk cancellation
	Parked     int64 // the number of messages that are waiting for the pause to end, capped at SubjectCap+1
}

// Name describes what is paused.
func (p SubjectPause) Name() string {
	if p.Key == "" {
		return "subject " + p.Pattern
	}
	return "subject " + p.Pattern + " with key " + p.Key
}

// ResumeArguments returns the arguments of the jetbox command that ends the pause, quoted for a shell.
func (p SubjectPause) ResumeArguments() string {
	arguments := "resume subject " + words.Quoted(p.Pattern)
	if p.Key != "" {
		arguments += " --key=" + words.Quoted(p.Key)
	}
	return arguments
}

// subjectPausesSQL returns one pause for each pattern and key. An operator's pause hides those of cancellations, because
// jetbox resume subject ends it first.
const subjectPausesSQL = `
SELECT DISTINCT ON (p.pattern, p.key) p.pattern, p.key, p.until, p.actor, p.paused_at, p.holder <> '' AS cancelling, jetbox.count_parked(p.until, $1) AS parked
FROM jetbox.subject_pause p WHERE p.until > clock_timestamp() ORDER BY p.pattern, p.key, p.holder`

// ReadSubjectPauses returns the current pauses of subjects.
func ReadSubjectPauses(ctx context.Context, db database.Querier) ([]SubjectPause, error) {
	return database.Collect[SubjectPause](ctx, db, "read the paused subjects", subjectPausesSQL, SubjectCap+1)
}

// PauseOf returns the pause that applies to all messages of subject with the given key, or nil if there is none.
func (f Facts) PauseOf(subject, key string) *SubjectPause {
	for _, p := range f.SubjectPauses {
		if streams.Covers(p.Pattern, subject) && (p.Key == "" || p.Key == key) {
			return &p
		}
	}
	return nil
}

func (f Facts) subjectPauses() (list []Holdup) {
	for _, p := range f.SubjectPauses {
		why := "It was paused by " + p.Actor + " " + words.Ago(f.At.Sub(p.PausedAt)) + "."
		if p.Cancelling {
			why += " The pause belongs to a cancellation that is still running or was killed."
		}
		if p.Parked > 0 {
			why += " At least " + words.Number(min(p.Parked, SubjectCap)) + choose(p.Parked == 1, " message is", " messages are") + " waiting."
		}
		list = append(list, Holdup{
			Level: Stopped, Check: SubjectPaused, Subject: p.Pattern, MessageKey: p.Key, What: "The " + p.Name() + " is paused" + f.until(p.Until) + ".",
			Why: why, Next: choose(p.Cancelling, "The pause will end automatically. "+
				"If the cancelling process was killed more than ten seconds ago, you can end the pause with", "Resume it with"),
			Command: "jetbox " + p.ResumeArguments(), Messages: p.Parked,
		})
	}
	return list
}
