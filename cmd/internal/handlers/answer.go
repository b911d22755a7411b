package handlers

import (
	"bytes"
	"encoding/json"
	"fmt"
	"html"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/jetboxhq/jetbox/inbox"
)

// An error page is for browsers: its first words say what has happened.
var (
	page   = regexp.MustCompile(`(?i)^(<\?xml[^>]*>\s*)?(<!--.*?-->\s*)?<(!doctype )?html`)
	markup = regexp.MustCompile(`(?is)<(script|style)\b.*?(</(script|style)>|$)|<!--.*?(-->|$)|<[^>]*(>|$)`)
)

const maxPage = 200 // bytes of its text

// answered returns the part of a response that goes below an error's first line, where it is not
// logged. Values from the request are replaced with …, because not every reader of errors may see them.
func answered(body []byte, to *url.URL, sent http.Header, msg inbox.Message[[]byte]) string {
	if bytes.HasPrefix(body, []byte("Traceback ")) { // Python names the exception in the last line
		body = bytes.TrimSpace(body)
		i := bytes.LastIndexByte(body, '\n') + 1
		body = slices.Concat(body[i:], []byte("\n"), body[:i])
	}
	text := strings.TrimSpace(strings.ToValidUTF8(string(body[:min(len(body), maxLog)]), ""))
	if page.MatchString(text) {
		text = strings.Join(strings.Fields(html.UnescapeString(markup.ReplaceAllString(text, " "))), " ")
		text = strings.ToValidUTF8(text[:min(len(text), maxPage)], "")
	}
	if text == "" || strings.ContainsRune(text, 0) { // it is no text
		return ""
	}
	secrets := slices.Concat(slices.Collect(maps.Values(sent))...)
	for _, part := range strings.FieldsFunc(to.RequestURI(), func(r rune) bool { return strings.ContainsRune("/?&=", r) }) {
		secrets = appendTexts(secrets, part) // the URL of a webhook often contains a token
	}
	return "\n" + redact(text, secrets, msg)
}

// redact replaces the configured values, and the values in the message's headers and payload, with … wherever they appear
// in text. Errors are logged, and are shown to users who may not read payloads.
func redact(text string, configured []string, msg inbox.Message[[]byte]) string {
	var secrets []string
	for _, v := range slices.Concat(configured, slices.Concat(slices.Collect(maps.Values(msg.Headers))...)) {
		secrets = append(secrets, strings.Fields(v)...) // such as Bearer and a token
	}
	var payload any
	decoder := json.NewDecoder(bytes.NewReader(msg.Payload))
	if decoder.UseNumber(); !json.Valid(msg.Payload) || decoder.Decode(&payload) != nil {
		payload = string(msg.Payload)
	}
	secrets = appendTexts(secrets, payload)
	for _, s := range secrets {
		if len(s) <= len(text) {
			secrets = append(secrets, escaped(s)...)
		}
	}
	slices.SortFunc(secrets, func(a, b string) int { return len(b) - len(a) }) // one may be a part of another
	for _, s := range secrets {
		if len(s) >= 4 { // shorter ones are in many words
			text = strings.ReplaceAll(text, s, "…")
		}
	}
	return text
}

// escaped returns the forms in which common JSON encoders write s.
func escaped(s string) []string {
	quoted, _ := json.Marshal(s) // every string can be encoded
	forHTML := string(quoted[1 : len(quoted)-1])
	plain := strings.NewReplacer(`\u003c`, "<", `\u003e`, ">", `\u0026`, "&").Replace(forHTML)
	var lower, upper []byte
	for _, unit := range utf16.Encode([]rune(plain)) {
		if unit < utf8.RuneSelf {
			lower, upper = append(lower, byte(unit)), append(upper, byte(unit))
		} else {
			lower, upper = fmt.Appendf(lower, `\u%04x`, unit), fmt.Appendf(upper, `\u%04X`, unit)
		}
	}
	return []string{forHTML, plain, string(lower), string(upper), strings.ReplaceAll(string(lower), "/", `\/`)}
}

// shortNumber is the maximum length of a number that is treated as an amount rather than as a card or account number.
const shortNumber = 8

var (
	// ordinary are single words such as expired or CARD_DECLINED, which an error needs to be understood.
	ordinary = regexp.MustCompile(`^([a-z]{1,15}|[A-Z]{1,15})(_([a-z]{1,15}|[A-Z]{1,15}))*$`)
	// confidential are members of JSON objects whose value is a secret even if it is an ordinary word.
	confidential = regexp.MustCompile(`(?i)pass|secret|token|key`)
)

// appendTexts adds the texts in a JSON value to list, without ordinary words and the names of members.
func appendTexts(list []string, value any) []string {
	switch v := value.(type) {
	case string:
		if !ordinary.MatchString(v) {
			list = append(list, v)
		}
	case json.Number:
		if len(v) > shortNumber {
			list = append(list, string(v))
		}
	case []any:
		for _, one := range v {
			list = appendTexts(list, one)
		}
	case map[string]any:
		for name, one := range v {
			if text, ok := one.(string); ok && confidential.MatchString(name) {
				list = append(list, text)
			}
			list = appendTexts(list, one)
		}
	}
	return list
}
