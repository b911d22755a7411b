// Package doctor checks an installation for problems and suggests fixes. It makes no changes, and does not need jetbox to be
// running. A finding is an error if messages could be lost, blocked or processed twice, and a warning otherwise. Settings that a
// client cannot see, such as the sync interval of NATS, are not checked.
package doctor

import (
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// The levels of a finding.
const (
	Change  = "change" // informational: a change that the relay will make when it starts with this jetbox.yaml
	Note    = "note"   // informational: a recommended setting is missing
	Warning = "warning"
	Error   = "error"
)

// Finding is the result of a failed check.
type Finding struct {
	Level string `json:"level"` // "ok" for the single finding that reports no problems
	Check string `json:"check"` // a stable identifier for programs
	Found string `json:"found"`
	Fix   string `json:"fix,omitempty"`
}

type findings []Finding

func (f *findings) note(wrong bool, level, check, found, fix string) {
	if wrong {
		*f = append(*f, Finding{level, check, found, fix})
	}
}

// Config describes the intended configuration of the installation.
type Config struct {
	Streams          []jetstream.StreamConfig // the relay's streams
	VerifyStreams    bool                     // the relay only verifies the streams, and does not change them
	Stream, Consumer string                   // the worker's stream and consumer
	Steps            []string                 // the subjects of the handlers' follow-up messages
	Functions        []string                 // the SQL function of each handler, or "" if it has none
	Roles            []string                 // the role that each function runs as, or "" for the worker's role
	Private          bool                     // whether this is the private database of jetbox up, whose only user is a superuser
	OldTransaction   time.Duration            // the age at which an open transaction is reported; the default is a minute
	Now              func() time.Time         // this machine's clock; nil means time.Now
}

// ExitCode returns 2 if there are errors, 1 if there are only warnings, and 0 otherwise.
func ExitCode(findings []Finding) int {
	code := 0
	for _, f := range findings {
		code = max(code, map[string]int{Warning: 1, Error: 2}[f.Level])
	}
	return code
}
