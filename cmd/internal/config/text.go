package config

import (
	"bytes"
	"regexp"
	"strings"
	"unicode/utf8"

	"github.com/jetboxhq/jetbox/internal/admin/typed"
)

var (
	// A directive says which YAML this is: the library refuses 1.2, and reads it.
	directive = regexp.MustCompile(`(?m)^%YAML .*$`)
	// What is pasted from a page can have the fence of its code.
	fence = regexp.MustCompile("(?m)^```[a-z]*[ \r]*$")
	// The spaces of a web page are no spaces to YAML. Those within a value stay.
	layout = regexp.MustCompile(`(?m)^[ \x{a0}]*(?:-[ \x{a0}]+)?(?:[A-Za-z_-]+:[ \x{a0}]+)?`)
)

// clean returns the text as YAML wants it. Its lines keep their numbers.
func clean(file []byte) []byte {
	text := typed.Text(file)
	// In a comment it does not matter what such a byte means. The decoder refuses a value that has one.
	text = bytes.ToValidUTF8(text, []byte(string(utf8.RuneError)))
	text = directive.ReplaceAll(text, nil)
	text = fence.ReplaceAll(text, nil)
	return layout.ReplaceAllFunc(text, func(b []byte) []byte { return bytes.ReplaceAll(b, []byte("\u00a0"), []byte(" ")) })
}

// mangled says why a value is not what somebody has written, or is empty.
func mangled(value string) string {
	switch {
	case strings.ContainsRune(value, utf8.RuneError):
		return "a character that is not UTF-8: save the file as UTF-8"
	case strings.HasPrefix(value, "“") || strings.HasPrefix(value, "‘") || strings.HasPrefix(value, "„"):
		return `quotes of a text, as a word processor makes them: write " or '`
	}
	return ""
}
