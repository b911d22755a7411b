// Package doctor looks at an installation before anything runs, and says what would go wrong, and what to do about it.
// It changes nothing. A finding is an error if messages could be lost, held up or run twice, and else a warning. What a
// client cannot see, such as the broker's sync interval, it does not judge.
package doctor

import (
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// The levels of a finding.
const (
	Change  = "change" // no mistake: what the relay will do when it starts with this jetbox.yaml
	Note    = "note"   // no mistake: a setting that most installations want, and this one lacks
	Warning = "warning"
	Error   = "error"
)

// Finding is one thing that is wrong.
type Finding struct {
	Level string `json:"level"` // "ok" in the one line that tells that nothing is wrong
	Check string `json:"check"` // stable, for programs
	Found string `json:"found"`
	Fix   string `json:"fix,omitempty"`
}

type findings []Finding

func (f *findings) note(wrong bool, level, check, found, fix string) {
	if wrong {
		*f = append(*f, Finding{level, check, found, fix})
	}
}

// Config says what the installation is meant to be.
type Config struct {
	Streams          []jetstream.StreamConfig // the relay's
	VerifyStreams    bool                     // the relay does not change them
	Stream, Consumer string                   // the worker's
	Steps            []string                 // the subjects to which the worker's handlers lead
	Functions        []string                 // that they call, "" for those that call none
	Roles            []string                 // with whose rights each of these functions runs, "" for the worker's
	Private          bool                     // the database is jetbox up's own, whose only role is its superuser
	OldTransaction   time.Duration            // how long a transaction may be open; zero means a minute
	Now              func() time.Time         // this machine's clock; nil means time.Now
}

// ExitCode is 0 without findings, 1 with warnings, 2 with errors.
func ExitCode(findings []Finding) int {
	code := 0
	for _, f := range findings {
		code = max(code, map[string]int{Warning: 1, Error: 2}[f.Level])
	}
	return code
}
