package config

import (
	"fmt"
	"strings"

	"github.com/jetboxhq/jetbox/internal/words"
)

// misaligned describes the indentation error in the last element of lines, or returns "" if it finds none. It assumes
// that this line was meant to be aligned with the earlier line that has the most similar indentation.
func misaligned(lines []string) string {
	wrong := lines[len(lines)-1]
	text := strings.TrimLeft(wrong, " ")
	at, item := len(wrong)-len(text), strings.HasPrefix(text, "- ")
	near, distance, indent := 0, len(wrong)+1, 0
	for i := len(lines) - 2; i >= 0 && text != ""; i-- {
		above := strings.TrimLeft(lines[i], " ")
		if above == "" || above[0] == '#' || item && !strings.HasPrefix(above, "- ") {
			continue
		}
		if !item {
			// A key must be aligned with the key above it, not with the list dash that precedes that key.
			above = strings.TrimLeft(strings.TrimPrefix(above, "- "), " ")
		}
		begin := len(lines[i]) - len(above)
		if d := max(at-begin, begin-at); d < distance {
			near, distance, indent = i+1, d, begin
		}
	}
	if near > 0 && !strings.Contains(lines[near-1], ":") {
		return fmt.Sprintf("line %d needs a colon and a space after its key", near)
	}
	if near == 0 || distance == 0 {
		return ""
	}
	return fmt.Sprintf("line %d is indented by %s, but line %d by %d: start both in the same column", len(lines), words.Count(int64(at), "space", "spaces"), near, indent)
}
