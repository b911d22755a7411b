package handlers

import (
	"errors"
	"strings"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/failure"
)

// Exception is an error that a handler in another language has raised.
type Exception struct {
	Type    string // such as KeyError
	Message string
	Trace   string // the stack as the language prints it, including the type and the message
}

// Failure returns the error for this attempt of msg. Its text is "Type: Message", without the secrets and the values in msg. The trace is
// stored as it is, and is shown only to users who may read payloads.
func (e Exception) Failure(secrets []string, msg inbox.Message[[]byte]) error {
	text := strings.TrimSuffix(e.Type+": "+redact(e.Message, secrets, msg), ": ")
	return &failure.Error{Type: e.Type, Err: errors.New(text), Trace: e.Trace}
}
