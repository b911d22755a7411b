package config

import (
	"bytes"
	"regexp"
	"strings"
	"unicode/utf8"

	"github.com/jetboxhq/jetbox/internal/admin/typed"
)

var (
	// directive matches a %YAML directive. The YAML library rejects a directive for version 1.2, although it can parse such
	// files.
	directive = regexp.MustCompile(`(?m)^%YAML .*$`)
	// fence matches a Markdown code fence that was pasted along with the YAML.
	fence = regexp.MustCompile("(?m)^```[a-z]*[ \r]*$")
	// layout matches the indentation and key of a line. Text that was copied from a web page may have non-breaking spaces
	// there, which YAML does not treat as spaces. Non-breaking spaces inside a value are preserved.
	layout = regexp.MustCompile(`(?m)^[ \x{a0}]*(?:-[ \x{a0}]+)?(?:[A-Za-z_-]+:[ \x{a0}]+)?`)
)

// clean removes copy-and-paste artifacts from the file. It preserves line numbers.
func clean(file []byte) []byte {
	text := typed.Text(file)
	// Invalid UTF-8 is harmless in a YAML comment. If it occurs in a value, the decoder rejects it later.
	text = bytes.ToValidUTF8(text, []byte(string(utf8.RuneError)))
	text = directive.ReplaceAll(text, nil)
	text = fence.ReplaceAll(text, nil)
	return layout.ReplaceAllFunc(text, func(b []byte) []byte { return bytes.ReplaceAll(b, []byte("\u00a0"), []byte(" ")) })
}

// mangled describes how a value was corrupted by an editor or an encoding, or returns "" if it is intact.
func mangled(value string) string {
	switch {
	case strings.ContainsRune(value, utf8.RuneError):
		return "the value contains invalid UTF-8: save the file as UTF-8"
	case strings.HasPrefix(value, "“") || strings.HasPrefix(value, "‘") || strings.HasPrefix(value, "„"):
		return `the value starts with a typographic quote: use " or '`
	}
	return ""
}
