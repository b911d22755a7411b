package deadletter

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"maps"
	"time"
	"unicode"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/tables/jobfilter"
)

// Filter chooses letters. Its zero value chooses all.
type Filter struct {
	IDs        []uuid.UUID // empty is any
	Consumer   string      // empty is any
	Subject    string      // or a pattern such as jobs.>; empty is any
	Reason     string      // a part of the reason, as it is or as Groups shows it
	Whole      bool        // Reason is all that Groups shows: the letters of one group
	Type       string      // the type of that group's error; used only with Whole
	Before     time.Time   // died before; zero is any time. Letters with a time to come are older: the clock was ahead
	Except     []uuid.UUID // not these
	From       uuid.UUID   // excludes lower UUIDv7s, except pinned IDs and the relay's letters; zero means no limit
	Old        bool        // only those that From leaves out
	Force      bool        // a redrive does not set From
	Unfollowed bool        // on_dead has sent no message for them
	Start      Place       // neither older nor before it: see Summary.Place; zero is any
	Previews   bool        // List sets Summary.Preview, because the caller may read payloads

	// Content adds the conditions on the message itself: its subject, key, event, payload, and the time at which it was enqueued.
	Content jobfilter.Filter
}

const (
	// The commands show a reason on one line: with a space for each control character.
	toLine       = `, CASE getdatabaseencoding() WHEN 'SQL_ASCII' THEN '[\u0001-\u001f\u007f]' ELSE '[\u0001-\u001f\u007f-\u009f]' END, ' ', 'g')`
	lineOfReason = `regexp_replace(reason` + toLine
	lineOfFilter = `regexp_replace(@reason` + toLine
	// realReason also omits the number of attempts.
	realReason = `regexp_replace(` + lineOfReason + `, '` + AttemptPrefix + `', '')`
	// plainLine also replaces numbers and IDs with N. An ID is a UUID, or a run of eight or more letters and digits that includes a digit.
	// A SQLSTATE or an HTTP status is kept.
	plainLine = `regexp_replace(jetbox.shorten(` + realReason + `, 200),
		'[0-9a-f]{8}-[0-9a-f-]{27}|(?=[A-Za-z]*[0-9])[A-Za-z0-9]{8,}|(?<!SQLSTATE [0-9A-Z]{0,4}|(?:HTTP|HTTP Error|[Ss]tatus|[Ss]tatus code):? [0-9]{0,2})[0-9]+', 'N', 'g')`
	// plainSQL and plainEnd do the same for an endpoint's response, with a faster expression. They drop its end, which varies with its numbers.
	plainSQL    = `coalesce(': ' || nullif(jetbox.shorten(regexp_replace(`
	plainEnd    = `, '[0-9a-f]{8}-[0-9a-f-]{27}|[A-Za-z]*[0-9][A-Za-z0-9]*', 'N', 'g'), 140), ''), '')`
	plainReason = plainLine + ` || ` + plainSQL + LastResponseSQL + plainEnd
	fullReason  = `reason || ': ' || ` + LastResponseSQL
)

const followed = `coalesce(followed, jetbox.has_followed(message_id, consumer))`

// AttemptPrefix is a regular expression for the part of a reason that precedes the handler's error.
const AttemptPrefix = `^(attempt [0-9]+ (of [0-9]+ failed|failed, and the message has been failing for [^:]+)|the handler was still busy after [^:]+): `

// ReasonSQL is true if the column reason contains a text, either literally or as Groups shows it, or if the last attempt's error
// contains it. ReasonArgs returns its arguments.
const ReasonSQL = `(strpos(` + fullReason + `, @word) > 0 AND (strpos(` + lineOfReason + `, ` + lineOfFilter + `) > 0 OR strpos(` + plainReason + `, ` + lineOfFilter + `) > 0)
	OR (SELECT ` + ErrorSQL + ` FROM (SELECT errors -> -1 ->> 'error' AS error) e))`

// ErrorSQL is true if the error column contains the argument @reason. Commands print a line break in an error as a colon and a space, so
// both forms match.
const ErrorSQL = `coalesce(strpos(error, @reason) > 0 OR strpos(replace(error, E'\n', ': '), @reason) > 0, false)`

// ReasonArgs returns the arguments with which ReasonSQL searches for text.
func ReasonArgs(text string) map[string]any {
	// Every matching reason contains this word, because no part of it stands for a number, an ID or a control character. Searching for it
	// takes a twentieth of the time of the full comparison.
	word := jobfilter.LongestWord(text, func(r rune) bool { return r == 'N' || r == ' ' || unicode.IsControl(r) })
	return map[string]any{"reason": text, "word": word}
}

const filterSQL = ` (coalesce(@ids::uuid[], '{}') = '{}' OR message_id = ANY (@ids))
	AND (died_at, message_id) >= (@start_time::timestamptz, @start_id::uuid)
	AND @consumer IN ('', consumer) AND subject ~ @subject
	AND CASE WHEN @whole THEN error_type = @type AND strpos(` + fullReason + `, @word) > 0 AND ` + plainReason + ` = @reason WHEN @reason = '' THEN true ELSE ` + ReasonSQL + ` END
	AND ` + jobfilter.RowSQL + ` AND ` + jobfilter.PayloadSQL + `
	AND (@f_event_subject = '' AND @f_event_id::uuid IS NULL OR (SELECT ` + jobfilter.EventSQL + `
		FROM (SELECT jetbox.event_id(message_id, subject, headers) AS event_id, jetbox.event_header(headers, 'Event-Subject') AS event_subject) e))
	AND (@f_since::timestamptz IS NULL OR jetbox.enqueued_at(message_id, died_at) >= @f_since OR message_id IN (SELECT jetbox.enqueued_late(@f_since)))
	AND (@f_until::timestamptz IS NULL OR jetbox.enqueued_at(message_id, died_at) < @f_until AND message_id NOT IN (SELECT jetbox.enqueued_late(@f_until)))
	AND message_id <> ALL (@except::uuid[])
	AND NOT (@unfollowed AND ` + followed + `)
	AND (@before::timestamptz IS NULL OR died_at < @before OR died_at > clock_timestamp())
	AND (message_id >= @from::uuid OR consumer = '$relay' OR jetbox.inbox_day(message_id) = '-infinity') <> @old`

func (f Filter) args() pgx.StrictNamedArgs {
	args := pgx.StrictNamedArgs{
		"ids": f.IDs, "consumer": f.Consumer, "subject": jobfilter.SubjectPattern(f.Subject), "whole": f.Whole, "type": f.Type, "before": database.Nullable(f.Before),
		"unfollowed": f.Unfollowed, "except": append([]uuid.UUID{}, f.Except...), "from": f.From, "old": f.Old, // not NULL, which nothing differs from
		"start_time": f.Start.DiedAt, "start_id": f.Start.MessageID,
	}
	maps.Copy(args, ReasonArgs(f.Reason))
	maps.Copy(args, f.Content.Args())
	return args
}

// Summary is a letter without its payload.
type Summary struct {
	MessageID uuid.UUID `json:"id"`
	Consumer  string    `json:"consumer"`
	Subject   string    `json:"subject"`
	Key       string    `json:"key,omitempty"`
	Reason    string    `json:"reason"`
	Attempts  int       `json:"attempts"`
	DiedAt    time.Time `json:"died_at"`
	Followed  bool      `json:"followed"`           // an on_dead message has been sent, and a redrive does not undo its effects
	Response  string    `json:"response,omitempty"` // see ResponseSQL
	Preview   string    `json:"preview,omitempty" doc:"The beginning of a JSON payload, in a list for a client that may read payloads"`
}

// PreviewSQL is the beginning of the column payload on one line, or empty if the payload is NULL.
const PreviewSQL = `coalesce(jetbox.shorten(regexp_replace(jetbox.shorten(payload::text, 400), '\s+', ' ', 'g'), 80), '')`

// Place is where a page of a list ended; the next one begins after it.
type Place struct {
	DiedAt    time.Time
	MessageID uuid.UUID
	Consumer  string
}

// Place is that of s.
func (s Summary) Place() Place { return Place{s.DiedAt, s.MessageID, s.Consumer} }

// Compare orders places from the oldest to the latest. Consumers do not count.
func (p Place) Compare(q Place) int {
	return cmp.Or(p.DiedAt.Compare(q.DiedAt), bytes.Compare(p.MessageID[:], q.MessageID[:]))
}

// String is p as an address has it.
func (p Place) String() string {
	text, _ := json.Marshal(p) // a time, a UUID and a string always encode
	return base64.RawURLEncoding.EncodeToString(text)
}

// ParsePlace reads what String wrote. An empty text is no place.
func ParsePlace(text string) (*Place, error) {
	if text == "" {
		return nil, nil
	}
	var p Place
	raw, err := base64.RawURLEncoding.DecodeString(text)
	if err == nil {
		err = json.Unmarshal(raw, &p)
	}
	return &p, err
}

// ResponseSQL and ResponseEnd enclose an SQL expression for the error of an attempt. The result is the error response of an HTTP
// endpoint, or empty for any other error. The handler has redacted that text and put it below the error's first line.
const (
	ResponseSQL = `coalesce(jetbox.shorten(regexp_replace(regexp_replace(substring(jetbox.shorten(`
	ResponseEnd = `, 600) FROM '^http \S+: answered [^\n]*\n.*'), '^[^\n]*\n', ''), '[\s\u0001-\u001f]+', ' ', 'g'), 200), '')`
)

// LastResponseSQL is the endpoint's response to the last attempt of a dead letter, unless it was dead-lettered for another reason.
const LastResponseSQL = `coalesce(response, ` + ResponseSQL + `CASE WHEN reason LIKE '%: answered %' THEN errors -> -1 ->> 'error' END` + ResponseEnd + `)`

const summaryColumns = `d.message_id, d.consumer, d.subject, coalesce(d.key, '') AS key, d.reason, d.attempts, d.died_at,
	coalesce(d.followed, jetbox.has_followed(d.message_id, d.consumer)) AS followed, ` + LastResponseSQL + ` AS response`

const listSQL = `SELECT ` + summaryColumns + `, CASE WHEN @previews THEN ` + PreviewSQL + ` ELSE '' END AS preview FROM jetbox.dead_letter d
WHERE` + filterSQL + `
	AND (@after_time::timestamptz IS NULL OR (died_at, message_id, consumer) < (@after_time, @after_id::uuid, @after_consumer))
ORDER BY died_at DESC, message_id DESC, consumer DESC
LIMIT @limit`

// List returns letters after a place, the latest first. Nil is the beginning.
func List(ctx context.Context, db database.Querier, f Filter, after *Place, limit int) ([]Summary, error) {
	args := f.args()
	args["limit"], args["after_time"], args["after_id"], args["after_consumer"], args["previews"] = limit, nil, nil, "", f.Previews
	if after != nil {
		args["after_time"], args["after_id"], args["after_consumer"] = after.DiedAt, after.MessageID, after.Consumer
	}
	return database.Collect[Summary](ctx, db, "deadletter: list", listSQL, args)
}

// Full is a letter with everything in it.
type Full struct {
	Summary
	Headers      json.RawMessage `json:"headers,omitempty"`
	Payload      json.RawMessage `json:"payload,omitempty"`
	PayloadBytes []byte          `json:"payload_bytes,omitempty"`
	ContentType  string          `json:"content_type,omitempty"`
	Errors       []Attempt       `json:"errors"`
	OutboxID     *int64          `json:"outbox_id,omitempty"`
	Stream       *string         `json:"stream,omitempty"`
	StreamSeq    *int64          `json:"stream_seq,omitempty"`
	LostID       *uuid.UUID      `json:"lost_id,omitempty" doc:"The ID of a job that a failover or a restore has lost. A redrive enqueues the job with this ID"`
}

// fullColumns has the payload as text, because pgx drops the white space around a JSON value.
const fullColumns = summaryColumns + `, '' AS preview,
	d.headers, d.payload::text, d.payload_bytes, coalesce(d.content_type, '') AS content_type, d.errors, d.outbox_id, d.stream, d.stream_seq, d.lost_id`

const showSQL = `SELECT ` + fullColumns + ` FROM jetbox.dead_letter d WHERE d.message_id = @id ORDER BY d.consumer`

// Show returns the letters of one message, one a consumer.
func Show(ctx context.Context, db database.Querier, id uuid.UUID) ([]Full, error) {
	return database.Collect[Full](ctx, db, "deadletter: show", showSQL, pgx.StrictNamedArgs{"id": id})
}

const countMatchingSQL = `
SELECT count(*) AS letters, count(DISTINCT message_id) AS messages, count(*) FILTER (WHERE ` + followed + `) AS followed
FROM jetbox.dead_letter WHERE` + filterSQL

// Count is a number of letters, of the messages that they are about, and of letters whose on_dead has sent a message.
type Count struct{ Letters, Messages, Followed int64 }

// CountMatching counts the letters that f chooses.
func CountMatching(ctx context.Context, db database.Querier, f Filter) (Count, error) {
	list, err := database.Collect[Count](ctx, db, "deadletter: count", countMatchingSQL, f.args())
	if err != nil {
		return Count{}, err
	}
	return list[0], nil
}

// takeSQL leaves alone what another person takes at this moment.
const takeSQL = `
DELETE FROM jetbox.dead_letter d
USING (
	SELECT message_id, consumer FROM jetbox.dead_letter
	WHERE` + filterSQL + `
	ORDER BY died_at, message_id, consumer
	LIMIT @limit
	FOR UPDATE SKIP LOCKED) AS t
WHERE d.message_id = t.message_id AND d.consumer = t.consumer
RETURNING ` + fullColumns

// Take removes letters as part of tx, the oldest first, and returns them.
func Take(ctx context.Context, tx pgx.Tx, f Filter, limit int) ([]Full, error) {
	args := f.args()
	args["limit"] = limit
	return database.Collect[Full](ctx, tx, "deadletter: remove the selected dead letters", takeSQL, args)
}
