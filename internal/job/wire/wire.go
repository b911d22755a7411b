// Package wire is the contract with every consumer, in any language: a message's headers, ID and subject.
package wire

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"regexp"
	"slices"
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
	// BrokerIDHeader is what JetStream deduplicates on: the ID, "#" and a hash of the subject, plus a suffix "#r…" if the message is deliberately republished.
	BrokerIDHeader = "Nats-Msg-Id"
	// KeyHeader is the ordering key, absent when the message has none.
	KeyHeader = "Jetbox-Key"
	// TurnHeader names the installation that gave the message its turn. A worker asks it whether that still holds.
	TurnHeader = "Jetbox-Turn"
	// OriginHeader holds the origin of a message on a work queue, and the ID of its outbox row, separated by a space. A worker uses it to
	// detect that a failover or a restore has lost the job. migrations/functions/lost_jobs.sql explains how.
	OriginHeader = "Jetbox-Origin"
	// NoRuleHeader marks a message that has a turn but no matching rule, so that a worker keeps it in order with other messages
	// that have the same key.
	NoRuleHeader = "Jetbox-No-Rule"
	// ContentTypeHeader is absent for JSON.
	ContentTypeHeader = "Content-Type"
)

// ScheduledAtHeader is the time at which a job was due, if its ID does not contain that time. It is one of the application's headers.
const ScheduledAtHeader = "Scheduled-At"

// The headers of a job that was created by an event.
const (
	EventIDHeader      = "Event-Id"
	EventSubjectHeader = "Event-Subject"
)

// ExpiresAtHeader holds a time in RFC 3339 format after which no attempt of the job starts.
const ExpiresAtHeader = "Job-Expires-At"

// PriorityHeader holds the job's priority.
const PriorityHeader = "Job-Priority"

// Option returns the value of ExpiresAtHeader or PriorityHeader, whose name may be in any letter case.
func Option(h map[string][]string, name string) string {
	if values := h[name]; len(values) > 0 {
		return values[0]
	}
	for other, values := range h {
		if strings.EqualFold(other, name) && len(values) > 0 {
			return values[0]
		}
	}
	return ""
}

// WithoutOptions returns a copy of h for a handler. It lacks ExpiresAtHeader and PriorityHeader, which would otherwise apply to each
// job that the handler passes its headers to.
func WithoutOptions(h map[string][]string) map[string][]string {
	own := make(map[string][]string, len(h))
	for name, values := range h {
		if !strings.EqualFold(name, ExpiresAtHeader) && !strings.EqualFold(name, PriorityHeader) {
			own[name] = slices.Clone(values)
		}
	}
	return own
}

// LargeType is for a payload that stays in Postgres. The body is for jetbox.payload: an ID, a space and the size.
const LargeType = "application/vnd.jetbox.payload"

// Envelope is what travels beside a message's body.
type Envelope struct {
	ID          uuid.UUID
	Subject     string // keeps the broker from discarding a message as a duplicate of one with another subject; may be empty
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
	brokerID := id
	if e.Subject != "" {
		brokerID += "#" + strconv.FormatUint(uint64(crc32.ChecksumIEEE([]byte(e.Subject))), 16)
	}
	if e.Resend != "" {
		brokerID += "#r" + e.Resend
	}
	h[MessageIDHeader], h[BrokerIDHeader] = []string{id}, []string{brokerID}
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

// SetOrigin sets the OriginHeader.
func SetOrigin(h nats.Header, origin string, outboxID int64) {
	h[OriginHeader] = []string{origin + " " + strconv.FormatInt(outboxID, 10)}
}

// Origin returns the parts of the OriginHeader, or zero values if that header is missing or malformed.
func Origin(h nats.Header) (origin string, outboxID int64) {
	origin, row, _ := strings.Cut(h.Get(OriginHeader), " ")
	outboxID, err := strconv.ParseInt(row, 10, 64)
	if err != nil || strings.ContainsFunc(origin, notToken) {
		return "", 0
	}
	return origin, outboxID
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
	_, e.Resend, _ = strings.Cut(h.Get(BrokerIDHeader), "#r")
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

// LostID returns the ID of the dead letter for a job that the database has lost.
func LostID(job uuid.UUID) uuid.UUID { return NameID("lost " + job.String()) }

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

var pattern = regexp.MustCompile(`^([A-Za-z0-9_-]+|\*)(\.([A-Za-z0-9_-]+|\*))*(\.>)?$`)

// IsPattern reports whether s consists of the tokens of a subject and of wildcards, as the pattern of a rule in jetbox.subject must.
func IsPattern(s string) bool { return pattern.MatchString(s) }

// CheckHeader is like CheckSubject for a header: the broker acts on some names, and the client takes a status for its word.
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
