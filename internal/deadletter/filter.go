package deadletter

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"maps"
	"strings"
	"time"
	"unicode"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/jobfilter"
	"github.com/jetboxhq/jetbox/internal/streams"
)

// Filter chooses letters. Its zero value chooses all.
type Filter struct {
	IDs        []uuid.UUID // empty is any
	Consumer   string      // empty is any
	Subject    string      // or a pattern such as jobs.>; empty is any
	Reason     string      // a part of the reason, as it is or as Groups shows it
	Whole      bool        // Reason is all that Groups shows: the letters of one group
	Before     time.Time   // died before; zero is any time. Letters with a time to come are older: the clock was ahead
	Except     []uuid.UUID // not these
	From       uuid.UUID   // excludes lower UUIDv7s, except pinned IDs and the relay's letters; zero means no limit
	Old        bool        // only those that From leaves out
	Force      bool        // a redrive does not set From
	Unfollowed bool        // on_dead has sent no message for them
	Start      Place       // neither older nor before it: see Summary.Place; zero is any

	// Content adds the conditions on the message itself: its subject, key, payload, and the time at which it was enqueued.
	Content jobfilter.Filter
}

const (
	// The commands show a reason on one line: with a space for each control character.
	toLine       = `, CASE getdatabaseencoding() WHEN 'SQL_ASCII' THEN '[\u0001-\u001f\u007f]' ELSE '[\u0001-\u001f\u007f-\u009f]' END, ' ', 'g')`
	lineOfReason = `regexp_replace(reason` + toLine
	lineOfFilter = `regexp_replace(@reason` + toLine
	// realReason is also without the number of attempts.
	realReason = `regexp_replace(` + lineOfReason + `, '` + AttemptPrefix + `', '')`
	// plainReason is also without other numbers and IDs, which differ in each letter. An SQLSTATE stays.
	plainReason = `regexp_replace(jetbox.shorten(` + realReason + `, 200),
		'[0-9a-f]{8}-[0-9a-f-]{27}|(?<!SQLSTATE [0-9A-Z]{0,4})[0-9]+', 'N', 'g')`
)

const followed = `coalesce(followed, jetbox.has_followed(message_id, consumer))`

// AttemptPrefix is a regular expression for the part of a reason that precedes the handler's error.
const AttemptPrefix = `^(attempt [0-9]+ (of [0-9]+ failed|failed, and the message has been failing for [^:]+)|the handler was still busy after [^:]+): `

// ReasonSQL is true if the column reason contains a text, either literally or as Groups shows it, or if the last attempt's error
// contains it. ReasonArgs returns its arguments.
const ReasonSQL = `(strpos(reason, @word) > 0 AND (strpos(` + lineOfReason + `, ` + lineOfFilter + `) > 0 OR strpos(` + plainReason + `, ` + lineOfFilter + `) > 0)
	OR (SELECT ` + ErrorSQL + ` FROM (SELECT errors -> -1 ->> 'error' AS error) e))`

// ErrorSQL is true if the error column contains the argument @reason. Commands print a line break in an error as a colon and a space, so
// both forms match.
const ErrorSQL = `coalesce(strpos(error, @reason) > 0 OR strpos(replace(error, E'\n', ': '), @reason) > 0, false)`

// ReasonArgs returns the arguments with which ReasonSQL searches for text.
func ReasonArgs(text string) map[string]any {
	return map[string]any{"reason": text, "word": longestWord(text)}
}

const filterSQL = ` (coalesce(@ids::uuid[], '{}') = '{}' OR message_id = ANY (@ids))
	AND (died_at, message_id) >= (@start_time::timestamptz, @start_id::uuid)
	AND @consumer IN ('', consumer) AND subject ~ @subject
	AND CASE WHEN @whole THEN strpos(reason, @word) > 0 AND ` + plainReason + ` = @reason WHEN @reason = '' THEN true ELSE ` + ReasonSQL + ` END
	AND ` + jobfilter.RowSQL + ` AND ` + jobfilter.PayloadSQL + `
	AND (@f_since::timestamptz IS NULL OR jetbox.enqueued_at(message_id, died_at) >= @f_since OR message_id IN (SELECT jetbox.enqueued_late(@f_since)))
	AND (@f_until::timestamptz IS NULL OR jetbox.enqueued_at(message_id, died_at) < @f_until AND message_id NOT IN (SELECT jetbox.enqueued_late(@f_until)))
	AND message_id <> ALL (@except::uuid[])
	AND NOT (@unfollowed AND ` + followed + `)
	AND (@before::timestamptz IS NULL OR died_at < @before OR died_at > clock_timestamp())
	AND (message_id >= @from::uuid OR consumer = '$relay' OR jetbox.inbox_day(message_id) = '-infinity') <> @old`

func (f Filter) args() pgx.StrictNamedArgs {
	subject := ""
	if f.Subject != "" {
		subject = streams.Pattern([]string{f.Subject})
	}
	args := pgx.StrictNamedArgs{
		"ids": f.IDs, "consumer": f.Consumer, "subject": subject, "whole": f.Whole, "before": nil,
		"unfollowed": f.Unfollowed, "except": append([]uuid.UUID{}, f.Except...), "from": f.From, "old": f.Old, // not NULL, which nothing differs from
		"start_time": f.Start.DiedAt, "start_id": f.Start.MessageID,
	}
	maps.Copy(args, ReasonArgs(f.Reason))
	maps.Copy(args, f.Content.Args())
	if !f.Before.IsZero() {
		args["before"] = f.Before
	}
	return args
}

// longestWord returns a part of reason that is in each reason that filterSQL compares with it: nothing in it stands for a
// number, an ID or a control character. To look for it takes a twentieth of the time of the comparison.
func longestWord(reason string) (longest string) {
	for _, word := range strings.FieldsFunc(reason, func(r rune) bool { return r == 'N' || r == ' ' || unicode.IsControl(r) }) {
		if len(word) > len(longest) {
			longest = word
		}
	}
	return longest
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
}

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
// endpoint, or empty for any other error. The handler has redacted that text and put it below the error's first line, so that errors
// with the same cause form one group.
const (
	ResponseSQL = `coalesce(jetbox.shorten(regexp_replace(substring(`
	ResponseEnd = ` FROM '^http \S+: answered [^\n]*\n(.*)$'), '\s+', ' ', 'g'), 200), '')`
)

// LastResponseSQL is the endpoint's response to the last attempt of the dead letter d, unless d was dead-lettered for another reason.
const LastResponseSQL = ResponseSQL + `CASE WHEN d.reason LIKE '%: answered %' THEN d.errors -> -1 ->> 'error' END` + ResponseEnd

const summaryColumns = `d.message_id, d.consumer, d.subject, coalesce(d.key, '') AS key, d.reason, d.attempts, d.died_at,
	coalesce(d.followed, jetbox.has_followed(d.message_id, d.consumer)) AS followed, ` + LastResponseSQL + ` AS response`

const listSQL = `SELECT ` + summaryColumns + ` FROM jetbox.dead_letter d
WHERE` + filterSQL + `
	AND (@after_time::timestamptz IS NULL OR (died_at, message_id, consumer) < (@after_time, @after_id::uuid, @after_consumer))
ORDER BY died_at DESC, message_id DESC, consumer DESC
LIMIT @limit`

// List returns letters after a place, the latest first. Nil is the beginning.
func List(ctx context.Context, db database.Querier, f Filter, after *Place, limit int) ([]Summary, error) {
	args := f.args()
	args["limit"], args["after_time"], args["after_id"], args["after_consumer"] = limit, nil, nil, ""
	if after != nil {
		args["after_time"], args["after_id"], args["after_consumer"] = after.DiedAt, after.MessageID, after.Consumer
	}
	return database.Collect[Summary](ctx, db, "deadletter: list", listSQL, args)
}

const oldestSQL = `SELECT ` + summaryColumns + ` FROM jetbox.dead_letter d
WHERE` + filterSQL + `
ORDER BY died_at, message_id, consumer
LIMIT @limit`

// Oldest returns the letters that Take would remove.
func Oldest(ctx context.Context, db database.Querier, f Filter, limit int) ([]Summary, error) {
	args := f.args()
	args["limit"] = limit
	return database.Collect[Summary](ctx, db, "deadletter: find the oldest dead letters", oldestSQL, args)
}

// Group is the letters that one mistake has probably in common.
type Group struct {
	Consumer string    `json:"consumer"`
	Subject  string    `json:"subject"`
	Reason   string    `json:"reason"` // N stands for each number and ID
	Letters  int64     `json:"letters"`
	First    time.Time `json:"first"`
	Last     time.Time `json:"last"`
	Example  uuid.UUID `json:"example"`
	Newest   string    `json:"newest"`             // the reason of the last letter, as it is
	Response string    `json:"response,omitempty"` // the endpoint's response for the last letter; see ResponseSQL
	Alike    bool      `json:"-"`                  // all letters have that one
}

// groupSQL first groups by the exact reason, so that the slow regular expressions run once per distinct reason.
const groupSQL = `
WITH exact AS MATERIALIZED (
	SELECT consumer, subject, ` + plainReason + ` AS plain, ` + realReason + ` AS real,
		count(*) AS letters, min(died_at) AS first, max(died_at) AS last, (array_agg(message_id ORDER BY died_at DESC))[1] AS example
	FROM (SELECT * FROM jetbox.dead_letter ORDER BY died_at DESC LIMIT nullif(@among, 0)) d
	WHERE` + filterSQL + `
	GROUP BY consumer, subject, reason)
SELECT g.*, (SELECT ` + LastResponseSQL + ` FROM jetbox.dead_letter d WHERE d.message_id = g.example AND d.consumer = g.consumer) AS response FROM (
SELECT consumer, subject, plain AS reason, (array_agg(real ORDER BY last DESC))[1] AS newest, min(real) = max(real) AS alike,
	sum(letters)::bigint AS letters, min(first) AS first, max(last) AS last, (array_agg(example ORDER BY last DESC))[1] AS example
FROM exact
GROUP BY 1, 2, 3
ORDER BY letters DESC, last DESC
LIMIT 1000) g ORDER BY letters DESC, last DESC`

// Groups counts letters by consumer, subject and reason, the most first. Only the latest count, if among is not zero.
func Groups(ctx context.Context, db database.Querier, f Filter, among int) ([]Group, error) {
	args := f.args()
	args["among"] = among
	return database.Collect[Group](ctx, db, "deadletter: group", groupSQL, args)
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
}

const fullColumns = summaryColumns + `,
	d.headers, d.payload, d.payload_bytes, coalesce(d.content_type, '') AS content_type, d.errors, d.outbox_id, d.stream, d.stream_seq`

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
