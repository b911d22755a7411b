package delivery

import (
	"fmt"
	"unicode"
	"unicode/utf16"

	"github.com/jetboxhq/jetbox/internal/job/failure"
)

// EscapeText replaces the non-ASCII characters in r with JSON escapes, so that a database with any encoding can store it.
// Escaping does not change the value of r.Result, which is JSON. It would change a cursor, so a cursor with such characters is
// dropped.
func (r *Run) EscapeText() (droppedCursor bool) {
	r.Log, r.LateError = escape(r.Log), escape(r.LateError)
	if r.Result != nil {
		r.Result = new(escape(*r.Result))
	}
	if r.Failure != nil {
		kind, trace := failure.Describe(r.Failure)
		r.Failure = &failure.Error{Type: escape(kind), Err: failure.Reword(r.Failure, escape(r.Failure.Error())), Trace: escape(trace)}
	}
	if r.StoppedAt != nil && escape(*r.StoppedAt) != *r.StoppedAt {
		r.StoppedAt = nil
		return true
	}
	return false
}

func escape(text string) string {
	ascii := make([]byte, 0, len(text))
	for _, unit := range utf16.Encode([]rune(text)) {
		if unit <= unicode.MaxASCII {
			ascii = append(ascii, byte(unit))
		} else {
			ascii = fmt.Appendf(ascii, `\u%04x`, unit)
		}
	}
	return string(ascii)
}
