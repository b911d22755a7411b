// Package typed parses values that users type or paste. It accepts common variations whose meaning is clear, and rejects ambiguous
// input, such as a duration without a unit.
package typed

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode"

	utf "golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// Text converts the contents of a file to UTF-8. Windows editors add a byte order mark, and PowerShell writes UTF-16.
func Text(file []byte) []byte {
	text, _, err := transform.Bytes(utf.BOMOverride(transform.Nop), file)
	if err != nil {
		return file // the caller's parser will report the problem
	}
	return text
}

// Trim removes surrounding white space, including the zero-width characters that text from a web page may contain.
func Trim(s string) string {
	return strings.TrimFunc(s, func(r rune) bool { return unicode.IsSpace(r) || r >= '\u200b' && r <= '\u200d' || r == '\ufeff' })
}

// Unquote is like Trim, but also removes surrounding quotes, which docker run --env-file preserves.
func Unquote(s string) string {
	s = Trim(s)
	if len(s) >= 2 && (s[0] == '"' || s[0] == '\'') && s[len(s)-1] == s[0] {
		return s[1 : len(s)-1]
	}
	return s
}

var (
	part  = regexp.MustCompile(`^([0-9]+(?:\.[0-9]*)?|\.[0-9]+) *([a-zµμ]+) *`)
	units = map[string]time.Duration{
		"ns": time.Nanosecond, "us": time.Microsecond, "µs": time.Microsecond, "μs": time.Microsecond, "ms": time.Millisecond,
		"s": time.Second, "sec": time.Second, "second": time.Second, "m": time.Minute, "min": time.Minute, "minute": time.Minute,
		"h": time.Hour, "hr": time.Hour, "hour": time.Hour, "d": 24 * time.Hour, "day": 24 * time.Hour, "w": 7 * 24 * time.Hour, "week": 7 * 24 * time.Hour,
	}
)

// Duration is like time.ParseDuration, but also accepts forms such as "14d", "30 s" and "2 hours".
func Duration(text string) (time.Duration, error) {
	text = Trim(text)
	if d, err := time.ParseDuration(text); err == nil {
		return d, nil
	}
	var sum float64
	rest := text
	for first := true; first || rest != ""; first = false {
		m := part.FindStringSubmatch(rest)
		if m == nil {
			return 0, fmt.Errorf("%q is not a duration; examples: 500ms, 90s, 1h30m, 14d", text)
		}
		unit, known := units[m[2]]
		if !known {
			unit, known = units[strings.TrimSuffix(m[2], "s")]
		}
		n, err := strconv.ParseFloat(m[1], 64)
		if sum += n * float64(unit); err != nil || !known || sum > math.MaxInt64 {
			return 0, fmt.Errorf("%q is not a duration; examples: 500ms, 90s, 1h30m, 14d", text)
		}
		rest = rest[len(m[0]):]
	}
	return time.Duration(sum), nil
}

// Time parses a timestamp in RFC 3339 format, or as Postgres and jetbox print it. A timestamp without a time zone is interpreted in
// zone, and is an error if zone is nil.
func Time(text string, zone *time.Location) (time.Time, error) {
	upper, place := strings.ToUpper(Trim(text)), cmp.Or(zone, time.UTC)
	for _, day := range []string{"2006-01-02T", "2006-01-02 "} {
		for _, clock := range []string{"15:04:05", "15:04"} {
			for _, offset := range []string{"Z07:00", "Z07", "Z0700", " Z07:00", " Z07", " Z0700", " UTC"} {
				if t, err := time.Parse(day+clock+offset, upper); err == nil {
					return t, nil
				}
			}
			if t, err := time.ParseInLocation(day+clock, upper, place); err == nil && zone != nil {
				return t, nil
			} else if err == nil {
				return t, fmt.Errorf("%q has no time zone: write it as %s", text, t.Format(time.RFC3339))
			}
		}
	}
	return time.Time{}, fmt.Errorf("%q is not a time such as 2026-11-22T10:00:00Z", text)
}

// Bool parses true, yes, on and 1, and false, no, off and 0, ignoring case.
func Bool(text string) (bool, error) {
	switch strings.ToLower(Trim(text)) {
	case "true", "yes", "on", "1":
		return true, nil
	case "false", "no", "off", "0":
		return false, nil
	}
	return false, fmt.Errorf("%q is not true or false", text)
}

var size = regexp.MustCompile(`^([0-9]+(?:\.[0-9]+)?) *([kmgt]?)(i?)b?$`)

// Int parses an integer, which may contain underscores, or a size such as 10GB (10 × 1000³) or 10GiB (10 × 1024³).
func Int(text string) (int64, error) {
	text = strings.ReplaceAll(Trim(text), "_", "")
	if n, err := strconv.ParseInt(text, 10, 64); err == nil {
		return n, nil
	}
	m := size.FindStringSubmatch(strings.ToLower(text))
	if m == nil || m[2] == "" {
		return 0, fmt.Errorf("%q is not an integer", text)
	}
	step := map[string]float64{"": 1000, "i": 1024}[m[3]]
	n, err := strconv.ParseFloat(m[1], 64)
	n *= math.Pow(step, float64(strings.Index("kmgt", m[2])+1))
	if err == nil && n > math.MaxInt64 {
		err = errors.New("too large")
	}
	if err != nil {
		return 0, fmt.Errorf("%q is not a valid integer: %w", text, err)
	}
	return int64(n), nil
}
