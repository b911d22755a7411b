// Package failure describes a failed attempt with a type, a message and a trace.
//
// The message is the error's text, which everyone who may see jobs can read. The trace can contain user data. It is stored with the
// handler's log, which only users who may read payloads can see.
package failure

import (
	"errors"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"github.com/jackc/pgx/v5/pgconn"
)

// Error adds a type and a trace to an error. Its text is that of Err.
type Error struct {
	Type  string // such as KeyError or HTTP 500
	Err   error
	Trace string
}

func (e *Error) Error() string { return e.Err.Error() }
func (e *Error) Unwrap() error { return e.Err }

// Describe returns the type and the trace of err. Only an [Error] and an error from Postgres have a trace.
func Describe(err error) (kind, trace string) {
	if e, ok := errors.AsType[*Error](err); ok {
		return e.Type, e.Trace
	}
	e, ok := errors.AsType[*pgconn.PgError](err)
	if !ok {
		return goType(err), ""
	}
	var text strings.Builder
	for _, field := range [][2]string{{"DETAIL", e.Detail}, {"HINT", e.Hint}, {"CONTEXT", e.Where}} {
		if field[1] != "" {
			fmt.Fprintf(&text, "%s: %s\n", field[0], field[1])
		}
	}
	return "SQLSTATE " + e.Code, text.String()
}

// rejectsValue lists the SQLSTATEs of errors whose message quotes a value that Postgres could not convert.
var rejectsValue = []string{"22P02", "22003", "22007", "22008"}

var quoted = regexp.MustCompile(`(?s)".*"`)

// WithoutValue moves a value that an error from Postgres quotes to the trace, because that value may come from a payload.
func WithoutValue(err error) error {
	e, ok := errors.AsType[*pgconn.PgError](err)
	if !ok || !slices.Contains(rejectsValue, e.Code) {
		return err
	}
	kind, trace := Describe(err)
	text := strings.ReplaceAll(err.Error(), e.Message, quoted.ReplaceAllString(e.Message, `"..."`))
	return &Error{Type: kind, Err: Reword(err, text), Trace: "ERROR: " + e.Message + "\n" + trace}
}

// Reword wraps err in an error whose message is text.
func Reword(err error, text string) error { return reworded{text, err} }

type reworded struct {
	text string
	err  error
}

func (e reworded) Error() string { return e.text }
func (e reworded) Unwrap() error { return e.err }

// goType returns the Go type of the outermost error in err's chain that has an exported type, such as net.OpError. It ignores jetbox's own
// wrappers, and returns "" for an error that is only text.
func goType(err error) string {
	for ; err != nil; err = errors.Unwrap(err) {
		name := strings.TrimPrefix(fmt.Sprintf("%T", err), "*")
		if pkg, short, _ := strings.Cut(name, "."); pkg != "verdict" && short != "" && unicode.IsUpper(rune(short[0])) {
			return name
		}
	}
	return ""
}

// Attr returns the attribute for a log line about err. It has only the first line, because the other lines may quote a trace, and
// at most 2,000 bytes.
func Attr(err error) slog.Attr {
	const most = 2000
	if line, _, more := strings.Cut(err.Error(), "\n"); len(line) > most {
		return slog.String("error", strings.ToValidUTF8(line[:most], "")+"…")
	} else if more {
		return slog.String("error", line)
	}
	return slog.Any("error", err)
}
