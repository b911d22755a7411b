package api

import (
	"bytes"
	"fmt"
	"regexp"
)

// malformed describes where a JSON syntax error is, without quoting the body. offset points to the first byte that the decoder rejected.
func malformed(body []byte, offset int64) string {
	before := body[:max(0, min(int(offset), len(body)))]
	line := 1 + bytes.Count(before, []byte("\n"))
	if len(before) == len(body) {
		return fmt.Sprintf("line %d: unexpected end of input, so the body is not valid JSON", line)
	}
	return fmt.Sprintf("line %d: invalid JSON at column %d", line, len(before)-bytes.LastIndexByte(before, '\n'))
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
