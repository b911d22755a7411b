package deadletter

import (
	"encoding/json"
	"fmt"
	"strings"
	"unicode/utf8"
)

// Text makes s fit a Postgres text: valid UTF-8 without NUL.
func Text(s string) string {
	return strings.ReplaceAll(strings.ToValidUTF8(s, "\uFFFD"), "\x00", "\uFFFD")
}

// withoutNUL replaces the escape that json allows and jsonb refuses. After an escaped backslash, u0000 is text.
func withoutNUL(j string) string {
	return strings.NewReplacer(`\\`, `\\`, `\u0000`, `\ufffd`).Replace(j)
}

// HeaderText is headers as an object of strings, several values joined as in HTTP; nil if there are none.
func HeaderText(headers map[string][]string) *string {
	if len(headers) == 0 {
		return nil
	}
	flat := make(map[string]string, len(headers))
	for name, values := range headers {
		flat[name] = strings.Join(values, ", ")
	}
	text, _ := json.Marshal(flat) // of strings: that cannot fail
	return new(withoutNUL(string(text)))
}

// maxDepth is how deep stored JSON may nest. Postgres' parser recurses, and by default ends at some 13,000 levels.
const maxDepth = 5000

// CheckDepth reports a JSON body that nests too deeply for a column of type json.
func CheckDepth(contentType string, body []byte) error {
	if isJSON(contentType) && depth(body) > maxDepth {
		return fmt.Errorf("the payload is nested deeper than %d levels", maxDepth)
	}
	return nil
}

// isJSON also takes application/cloudevents+json and application/json; charset=utf-8. No content type is JSON.
func isJSON(contentType string) bool {
	media, _, _ := strings.Cut(contentType, ";")
	media = strings.ToLower(strings.TrimSpace(media))
	return media == "" || media == "application/json" || strings.HasSuffix(media, "+json")
}

// SplitPayload says which of the columns payload and payload_bytes holds body; the other is nil.
func SplitPayload(contentType string, body []byte) (payload *string, raw []byte) {
	if isJSON(contentType) && utf8.Valid(body) && depth(body) <= maxDepth && json.Valid(body) {
		return new(string(body)), nil
	}
	if body == nil {
		body = []byte{} // empty, not NULL
	}
	return nil, body
}

func depth(text []byte) int {
	deepest, level, quoted, escaped := 0, 0, false, false
	for _, c := range text {
		switch {
		case escaped:
			escaped = false
		case quoted && c == '\\':
			escaped = true
		case c == '"':
			quoted = !quoted
		case quoted:
		case c == '{' || c == '[':
			level++
			deepest = max(deepest, level)
		case c == '}' || c == ']':
			level--
		}
	}
	return deepest
}
