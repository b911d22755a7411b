// Package wire is the contract with every consumer, in any language: a message's headers, ID and subject.
package wire

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/nats-io/nats.go"
)

// Header names, exact: JetStream headers are case-sensitive.
const (
	// MessageIDHeader is always there and never changes: consumers deduplicate on it.
	MessageIDHeader = "Jetbox-Message-Id"
	// BrokerIDHeader is what JetStream deduplicates on: the ID, with "#r<something>" if published again on purpose.
	BrokerIDHeader = "Nats-Msg-Id"
	// KeyHeader is the ordering key, absent when the message has none.
	KeyHeader = "Jetbox-Key"
	// TurnHeader names the installation that gave the message its turn. A worker asks it whether that still holds.
	TurnHeader = "Jetbox-Turn"
	// NoRuleHeader marks a message that has a turn but no matching rule, so that a worker keeps it in order with other messages
	// that have the same key.
	NoRuleHeader = "Jetbox-No-Rule"
	// ContentTypeHeader is absent for JSON.
	ContentTypeHeader = "Content-Type"
)

// ScheduledAtHeader is the time at which a job was due, if its ID does not contain that time. It is one of the application's headers.
const ScheduledAtHeader = "Scheduled-At"

// ExpiresAtHeader holds a time in RFC 3339 format after which no attempt of the job starts. It is one of the application's headers.
const ExpiresAtHeader = "Job-Expires-At"

// LargeType is for a payload that stays in Postgres. The body is for jetbox.payload: an ID, a space and the size.
const LargeType = "application/vnd.jetbox.payload"

// Envelope is what travels beside a message's body.
type Envelope struct {
	ID          uuid.UUID
	Resend      string // makes the broker's ID new when a message is published another time; empty at first
	Turn        string // who gave the message its turn; empty if it did not have to wait
	Key         string
	ContentType string
	Headers     nats.Header // the application's own
}

// Encode returns the headers to publish.
func Encode(e Envelope) nats.Header {
	h := make(nats.Header, 6+len(e.Headers))
	maps.Copy(h, e.Headers)
	id := e.ID.String()
	own := []string{id}
	h[MessageIDHeader], h[BrokerIDHeader] = own, own
	if e.Resend != "" {
		h[BrokerIDHeader] = []string{id + "#r" + e.Resend}
	}
	if e.Key != "" {
		h[KeyHeader] = []string{e.Key}
	}
	if e.Turn != "" {
		h[TurnHeader] = []string{e.Turn}
	}
	if e.ContentType != "" {
		h[ContentTypeHeader] = []string{e.ContentType}
	}
	return h
}

// OutboxRow returns the ID of the outbox row that a copy of a message was published from. It returns 0 if the headers do not
// contain that ID, which is the case for the message's first row.
func OutboxRow(h nats.Header) int64 {
	_, resend, _ := strings.Cut(h.Get(BrokerIDHeader), "#r")
	_, row, _ := strings.Cut(resend, ".")
	id, _ := strconv.ParseInt(row, 10, 64) // 0 if there is no number
	return id
}

// foreign is the namespace of IDs that are not UUIDs.
var foreign = uuid.NewSHA1(uuid.NameSpaceURL, []byte("https://github.com/jetboxhq/jetbox#foreign"))

// PlaceID is the ID of a message whose publisher gave it none: its place in the stream, and when the
// stream stored it. A stream that is made anew begins with sequence 1 again, at another time.
func PlaceID(stream string, sequence uint64, stored time.Time) string {
	return fmt.Sprintf("%s/%d/%d", stream, sequence, stored.UnixMilli())
}

// ID is the text of a delivery's ID: jetbox's own, that of another publisher, or else place.
func ID(h nats.Header, place string) string {
	return cmp.Or(h.Get(MessageIDHeader), h.Get(BrokerIDHeader), place)
}

// Decode reads the headers of a delivery. An ID that is no UUID becomes the name-based UUID of its text.
func Decode(h nats.Header, place string) Envelope {
	e := Envelope{ID: parseID(ID(h, place)), Turn: h.Get(TurnHeader), Key: h.Get(KeyHeader), ContentType: h.Get(ContentTypeHeader), Headers: nats.Header{}}
	for name, values := range h {
		if !Reserved(name) {
			e.Headers[name] = values
		}
	}
	return e
}

// parseID accepts only the canonical form, so that one text means one ID.
func parseID(s string) uuid.UUID {
	if id, err := uuid.Parse(s); err == nil && id.String() == s {
		return id
	}
	return NameID(s)
}

// NameID returns the name-based UUID of a text. It contains no time.
func NameID(name string) uuid.UUID {
	return uuid.NewHash(sha256.New(), foreign, []byte(name), 8) // Postgres has no SHA-1
}

// Reserved reports whether a header belongs to jetbox or the broker, which acts on some: Nats-Rollup empties a stream.
func Reserved(name string) bool {
	l := strings.ToLower(name)
	return strings.HasPrefix(l, "nats-") || strings.HasPrefix(l, "jetbox-") || name == ContentTypeHeader
}

// CheckSubject repeats the trigger's rules for a row that slipped past it, and could delete a stream ($JS.API…).
func CheckSubject(s string) error {
	if s == "" || len(s) > 200 || s[0] == '$' || s[0] == '_' {
		return errors.New("subject is empty, longer than 200 bytes or starts with $ or _")
	}
	tokens, length := 1, 0
	for i := range len(s) {
		switch c := s[i]; {
		case c == '.' && length > 0:
			tokens, length = tokens+1, 0
		case c >= 'a' && c <= 'z', c >= 'A' && c <= 'Z', c >= '0' && c <= '9', c == '-', c == '_':
			length++
		default:
			return errors.New("subject must consist of dot-separated tokens of letters, digits, dashes and underscores")
		}
	}
	if length == 0 || tokens > 16 {
		return errors.New("subject has an empty token or more than 16 tokens")
	}
	return nil
}

// CheckHeader does the same for a header: the broker acts on some names, and the client takes a status for its word.
func CheckHeader(name, value string) error {
	switch lower := strings.ToLower(name); {
	case Reserved(name), lower == "status", lower == "description":
		return fmt.Errorf("header %q is reserved for NATS and jetbox", name)
	case name == "" || strings.ContainsFunc(name, notToken):
		return fmt.Errorf("header name %q is not an HTTP token", name)
	case strings.ContainsFunc(value, isControl):
		return fmt.Errorf("header %q contains a control character", name)
	}
	return nil
}

// CheckKeys refuses keys that are too long for the indexes of jetbox.waiting, too.
func CheckKeys(key, unique string) error {
	switch {
	case strings.ContainsFunc(key, isControl):
		return errors.New("key contains a control character")
	case max(len(key), len(unique)) > 200:
		return errors.New("key or unique_key is longer than 200 bytes")
	}
	return nil
}

func notToken(c rune) bool {
	alphanumeric := c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9'
	return !alphanumeric && !strings.ContainsRune("!#$%&'*+-.^_`|~", c)
}

func isControl(c rune) bool { return c < ' ' && c != '\t' || c == 0x7f }
