// Package jobfilter defines the filter with which the commands, the jobs API, the dashboard and Go programs select jobs. It also
// has the SQL conditions that apply to every table that stores messages.
package jobfilter

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/job/wildcard"
	"github.com/jetboxhq/jetbox/internal/job/wire"
)

// The states of a job. Each job has exactly one, which the SQL function jetbox.states determines and documents.
const (
	Scheduled = "scheduled"
	Waiting   = "waiting"
	Running   = "running"
	Retrying  = "retrying"
	Done      = "done"
	Dead      = "dead"
	Cancelled = "cancelled"
	Merged    = "merged"
	Expired   = "expired"
	Published = "published"
)

// Unfinished lists the states of the jobs that may still run, and Statuses lists all states.
var (
	Unfinished = []string{Scheduled, Waiting, Running, Retrying}
	Statuses   = append(slices.Clone(Unfinished), Done, Dead, Cancelled, Merged, Expired, Published)
)

// ErrInvalid is wrapped by the errors of Validate.
var ErrInvalid = errors.New("invalid filter")

// Filter selects the jobs that match all of its fields. An empty field matches every job.
type Filter struct {
	Subject  string            `json:"subject,omitempty" doc:"A subject, or a pattern with wildcards such as jobs.>"`
	Key      string            `json:"key,omitempty"`
	Status   string            `json:"status,omitempty" enum:"scheduled,waiting,running,retrying,done,dead,cancelled,merged,expired,published"`
	Since    time.Time         `json:"since,omitzero" required:"false" doc:"Only jobs that were enqueued at or after this time"`
	Until    time.Time         `json:"until,omitzero" required:"false" doc:"Only jobs that were enqueued before this time"`
	Error    string            `json:"error,omitempty" doc:"Text in the first line of the job's latest error, or in the reason of its dead letter"`
	Consumer string            `json:"consumer,omitempty" doc:"Only jobs that this consumer has attempted or finished"`
	Payload  map[string]string `json:"payload,omitempty" doc:"Conditions on the JSON payload. Each key is a field path, such as order.id, and each value is the text that the field must equal"`
	Event    string            `json:"event,omitempty" doc:"Only jobs that an event created for its listeners: the event's ID, its subject, or a pattern such as orders.>"`
}

// EventID returns Event as an ID, or nil if it is not a UUID.
func (f Filter) EventID() *uuid.UUID {
	id, err := uuid.Parse(f.Event)
	if err != nil {
		return nil
	}
	return &id
}

// IsZero reports whether f matches every job.
func (f Filter) IsZero() bool {
	return f.Subject+f.Key+f.Status+f.Error+f.Consumer+f.Event == "" && f.Since.IsZero() && f.Until.IsZero() && len(f.Payload) == 0
}

// Validate returns an error if f is malformed or contradictory, and so could never match a job.
func (f Filter) Validate() error {
	texts := slices.Concat([]string{f.Subject, f.Key, f.Status, f.Error, f.Consumer, f.Event}, slices.Collect(maps.Keys(f.Payload)), slices.Collect(maps.Values(f.Payload)))
	switch {
	case slices.ContainsFunc(texts, func(s string) bool { return !utf8.ValidString(s) || strings.ContainsRune(s, 0) }):
		return fmt.Errorf("%w: it contains a zero byte or invalid UTF-8", ErrInvalid)
	case f.Subject != "" && !wildcard.IsPattern(f.Subject):
		return fmt.Errorf("%w: %q is not a subject or a pattern, such as jobs.email, jobs.*.send or jobs.>", ErrInvalid, f.Subject)
	case f.Event != "" && f.EventID() == nil && !wildcard.IsPattern(f.Event):
		return fmt.Errorf("%w: %q is not an event's ID, subject or pattern, such as orders.placed or orders.>", ErrInvalid, f.Event)
	case f.Status != "" && !slices.Contains(Statuses, f.Status):
		return fmt.Errorf("%w: %q is not a status: use one of %s", ErrInvalid, f.Status, strings.Join(Statuses, ", "))
	case !f.Until.IsZero() && !f.Since.Before(f.Until):
		return fmt.Errorf("%w: the time range is empty, because since is not earlier than until", ErrInvalid)
	}
	for path := range f.Payload {
		if slices.Contains(strings.Split(path, "."), "") {
			return fmt.Errorf("%w: %q is not the path of a payload field, such as order.id", ErrInvalid, path)
		}
	}
	return nil
}

// ParsePayload converts conditions of the form path=value to the Payload of a Filter.
func ParsePayload(conditions []string) (map[string]string, error) {
	fields := map[string]string{}
	for _, condition := range conditions {
		path, value, ok := strings.Cut(condition, "=")
		if !ok {
			return nil, fmt.Errorf("%w: a payload condition must have the form field=value, such as order.id=4711", ErrInvalid)
		}
		if _, twice := fields[path]; twice {
			return nil, fmt.Errorf("%w: there are two conditions for the payload field %q, and a job would have to match both", ErrInvalid, path)
		}
		fields[path] = value
	}
	return fields, nil
}

// ForAudit returns a copy of f for the audit log, without the values that may contain payload data.
func (f Filter) ForAudit() Filter {
	const omitted = "(omitted)"
	if f.Error != "" {
		f.Error = omitted
	}
	f.Payload = maps.Clone(f.Payload)
	for path := range f.Payload {
		f.Payload[path] = omitted
	}
	return f
}

// These conditions use unqualified column names, and take their named arguments from Args.
const (
	// RowSQL is the condition for the filter's Subject and Key.
	RowSQL = `(@f_subject = '' OR subject ~ @f_subject) AND (@f_key = '' OR key = @f_key)`
	// EventSQL is the condition for the filter's Event. It needs the columns event_id and event_subject of jetbox.held_job. The IDs of an
	// event's jobs share their first nine bytes with the event's ID, so an index can find them.
	EventSQL = `CASE WHEN @f_event_subject = '' THEN true WHEN event_subject ~ @f_event_subject THEN event_id IS NOT NULL ELSE false END
	AND (@f_event_id::uuid IS NULL OR message_id BETWEEN @f_event_first AND @f_event_last AND event_id = @f_event_id)`
	// PayloadSQL is the condition for the filter's Payload. It needs the privilege to read payloads even if Payload is empty.
	//
	// It first searches the payload's text for a part of the value, which is much faster than parsing the JSON and rules out
	// most rows.
	PayloadSQL = `CASE WHEN cardinality(@f_paths::text[]) = 0 THEN true
	WHEN content_type = '` + wire.LargeType + `' THEN
		jetbox.has_fields((SELECT large.payload FROM jetbox.payload(encode(payload_bytes, 'escape')) large), @f_paths, @f_values::text[])
	WHEN strpos(payload::text, @f_word) > 0 THEN jetbox.has_fields(payload, @f_paths, @f_values) ELSE false END`
)

// TimeSQL returns a condition that applies Since and Until to an SQL expression.
func TimeSQL(enqueuedAt string) string {
	return `(@f_since::timestamptz IS NULL OR ` + enqueuedAt + ` >= @f_since) AND (@f_until::timestamptz IS NULL OR ` + enqueuedAt + ` < @f_until)`
}

// Args returns the arguments of RowSQL, EventSQL, PayloadSQL and TimeSQL.
func (f Filter) Args() map[string]any {
	paths, values := []string{}, []string{}
	for path, value := range f.Payload {
		paths, values = append(paths, path), append(values, value)
	}
	// JSON encoders do not escape ASCII letters and digits.
	word := LongestWord(strings.Join(values, " "), func(r rune) bool { return r > unicode.MaxASCII || !unicode.IsLetter(r) && !unicode.IsDigit(r) })
	var first, last uuid.UUID
	eventID, eventSubject := f.EventID(), SubjectPattern(f.Event)
	if eventID != nil {
		last, eventSubject = uuid.Max, ""
		copy(first[:], eventID[:9])
		copy(last[:], eventID[:9])
	}
	return map[string]any{
		"f_event_subject": eventSubject, "f_event_id": eventID, "f_event_first": first, "f_event_last": last,
		"f_subject": SubjectPattern(f.Subject), "f_key": f.Key, "f_since": database.Nullable(f.Since), "f_until": database.Nullable(f.Until),
		"f_paths": paths, "f_values": values, "f_word": word,
	}
}

// SubjectPattern returns a regular expression for a subject with wildcards. An empty subject matches every subject.
func SubjectPattern(subject string) string {
	if subject == "" {
		return ""
	}
	return wildcard.Pattern([]string{subject})
}

// LongestWord returns the longest part of text that contains no separator.
func LongestWord(text string, separates func(rune) bool) (longest string) {
	for _, word := range strings.FieldsFunc(text, separates) {
		if len(word) > len(longest) {
			longest = word
		}
	}
	return longest
}
