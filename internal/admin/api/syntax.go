package api

import (
	"bytes"
	"fmt"
	"regexp"
)

const space = " \t\r\n"

// malformed describes a JSON syntax error in body, with a hint if it is a common mistake. The offset is that of the first byte that
// the decoder rejected.
func malformed(body []byte, offset int64) string {
	next := bytes.TrimLeft(body[max(0, min(int(offset), len(body))):], space)
	before := bytes.TrimRight(body[:len(body)-len(next)], space)
	if len(before)+len(next) == 0 {
		return "is empty, which is not valid JSON"
	}
	line, what := 1+bytes.Count(body[:len(body)-len(next)], []byte("\n")), "invalid JSON"
	switch {
	case len(next) == 0:
		what = "unexpected end of input: a closing quote, } or ] is missing"
	case next[0] == ',':
		if after := bytes.TrimLeft(next[1:], space); len(after) > 0 && (after[0] == '}' || after[0] == ']') {
			what = "trailing comma before " + string(after[:1])
		}
	case next[0] == '\'':
		what = "a string is in single quotes: use double quotes"
	case next[0] == '"' && len(before) > 0 && !bytes.ContainsAny(before[len(before)-1:], "{[:,"):
		line, what = 1+bytes.Count(before, []byte("\n")), "a comma or a colon is missing after a value"
	}
	return fmt.Sprintf("line %d: %s", line, what)
}

// word matches field names that are safe to quote in an error. Anything else might be a misplaced secret.
var word = regexp.MustCompile(`^[A-Za-z]{1,20}(_[A-Za-z]{1,20}){0,3}$`)

// unknown returns the error text for an unknown field. It includes the name only if that matches word.
func unknown(name string) string {
	if !word.MatchString(name) {
		name = "a field"
	}
	return name + " is unknown"
}
