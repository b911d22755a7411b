package api

import (
	"bytes"
	"fmt"
	"regexp"
)

const space = " \t\r\n"

// malformed says where body is no JSON, and what to correct if that is one of the usual mistakes. Offset is that of the
// first byte that the decoder refuses.
func malformed(body []byte, offset int64) string {
	next := bytes.TrimLeft(body[max(0, min(int(offset), len(body))):], space)
	before := bytes.TrimRight(body[:len(body)-len(next)], space)
	if len(before)+len(next) == 0 {
		return "is empty, which is not valid JSON"
	}
	line, what := 1+bytes.Count(body[:len(body)-len(next)], []byte("\n")), "is not valid JSON"
	switch {
	case len(next) == 0:
		what = "ends too early: a quote, a } or a ] is missing"
	case next[0] == ',':
		if after := bytes.TrimLeft(next[1:], space); len(after) > 0 && (after[0] == '}' || after[0] == ']') {
			what = "a comma before " + string(after[:1])
		}
	case next[0] == '\'':
		what = "a text in single quotes: use double quotes"
	case next[0] == '"' && len(before) > 0 && !bytes.ContainsAny(before[len(before)-1:], "{[:,"):
		line, what = 1+bytes.Count(before, []byte("\n")), "a comma or a colon is missing after a value"
	}
	return fmt.Sprintf("line %d: %s", line, what)
}

// word is a name that a person has chosen for a member. Anything else may be a secret in the wrong place.
var word = regexp.MustCompile(`^[A-Za-z]{1,20}(_[A-Za-z]{1,20}){0,3}$`)

// unknown says that a member is, with its name if that is a word.
func unknown(name string) string {
	if !word.MatchString(name) {
		name = "a member"
	}
	return name + " is unknown"
}
