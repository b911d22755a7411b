package differential

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
)

// The final statuses that a workload can expect for its messages.
const (
	done      = "done"
	dead      = "dead"
	cancelled = "cancelled"
	anyEnd    = "any end" // the status depends on the situation, and is only compared between the installations
	never     = "no end"
)

// messages describes a group of messages that are sent in one transaction.
type messages struct {
	subject   string // prefixed with "jobs.run.", unless it already starts with "jobs."
	label     string // identifies the group within its round; the default is the subject
	count     int
	want      string
	keys      int  // how many keys the messages use in rotation; zero means no key
	batch     bool // send the group as a batch, whose final message has the subject jobs.run.last
	uniqueKey bool
	debounce  time.Duration
	delay     time.Duration
	spacing   time.Duration // added to the delay for each message
	age       time.Duration // how far the timestamps in the message IDs are backdated
	padding   int           // bytes added to each payload
}

// prefix returns the name prefix of the current round's messages that have this label.
func (in *installation) prefix(label string) string {
	return fmt.Sprintf("round%d/%s/", in.round, label)
}

// idsSQL selects the IDs of the messages whose names have the prefix $1.
const idsSQL = `SELECT id FROM app.sent WHERE starts_with(name, $1)`

// sendSQL records the messages in app.sent. The caller appends the INSERT that sends them. Each message ID is a UUIDv7,
// which begins with a timestamp in milliseconds. The query replaces that timestamp with the message's due time or its
// simulated creation time.
const sendSQL = `
WITH m AS MATERIALIZED (
	SELECT i, @prefix || lpad(i::text, 3, '0') AS name, @prefix || 'key' || i % nullif(@keys::int, 0) AS key,
		overlay(replace(jetbox.uuidv7()::text, '-', '') PLACING
			lpad(to_hex((extract(epoch FROM now() + @delay::interval + i * @spacing::interval - @age::interval) * 1000)::bigint), 12, '0') FROM 1)::uuid AS id
	FROM generate_series(1, @count::int) i
), sent AS (
	INSERT INTO app.sent SELECT id, name, @want FROM m
), message AS (
	SELECT i, id, @subject::text AS subject, key, json_strip_nulls(json_build_object('name', name, 'padding', nullif(repeat('x', @padding::int), ''))) AS payload,
		CASE WHEN @unique THEN @prefix END AS unique_key, nullif(@debounce::interval, '0') AS wait
	FROM m
)`

const (
	insertSQL = `
INSERT INTO jetbox.outbox (message_id, subject, key, payload, unique_key, wait)
SELECT id, subject, key, payload, unique_key, wait FROM message ORDER BY i`
	enqueueSQL = sendSQL + insertSQL
	batchSQL   = sendSQL + `, member AS (` + insertSQL + ` RETURNING message_id)
INSERT INTO app.sent
SELECT jetbox.after(array_agg(message_id), 'jobs.run.last', json_build_object('name', @prefix || 'last')), @prefix || 'last', 'done' FROM member`
	scheduleSQL = sendSQL + `
SELECT jetbox.schedule(subject, payload, now() + @delay::interval + i * @spacing::interval, key, message_id => id) FROM message ORDER BY i`
)

// send returns an action that sends the messages.
func send(m messages) action {
	sql, subject := enqueueSQL, m.subject
	switch {
	case m.batch:
		sql = batchSQL
	case m.delay > 0 || m.spacing > 0:
		sql = scheduleSQL
	}
	if !strings.HasPrefix(subject, "jobs.") {
		subject = "jobs.run." + subject
	}
	return func(ctx context.Context, in *installation) error {
		return in.exec(ctx, sql, pgx.StrictNamedArgs{
			"prefix": in.prefix(cmp.Or(m.label, m.subject)), "subject": subject, "count": m.count, "want": m.want, "keys": m.keys,
			"unique": m.uniqueKey, "debounce": m.debounce, "delay": m.delay, "spacing": m.spacing, "age": m.age, "padding": m.padding,
		})
	}
}

// withPrefix returns an action that calls build with the name prefix for label in the current round, and runs the result.
func withPrefix(label string, build func(prefix string) action) action {
	return func(ctx context.Context, in *installation) error { return build(in.prefix(label))(ctx, in) }
}

// awaitAll returns an action that waits until a condition on jetbox.message_status holds for all messages with the label.
func awaitAll(label, condition string) action {
	return withPrefix(label, func(prefix string) action {
		return await(fmt.Sprintf("the messages %s* to have %s", prefix, condition),
			`SELECT bool_and(coalesce(`+condition+`, false)) FROM (`+idsSQL+`) m, jetbox.message_status(m.id) s`, prefix)
	})
}

// awaitEffects returns an action that waits until count effects exist for the subject and label. It is used for
// messages that jetbox sends itself, because the test does not know their IDs.
func awaitEffects(subject, label string, count int) action {
	return withPrefix(label, func(prefix string) action {
		return await(fmt.Sprintf("%d effects of %s* on the subject %s", count, prefix, subject),
			`SELECT count(*) >= $3 FROM app.effect WHERE starts_with(name, $1) AND subject = 'jobs.run.' || $2`, prefix, subject, count)
	})
}

// commandOn returns an action that runs a jetbox command with the IDs of the messages that have the label.
func commandOn(label string, args ...string) action {
	return func(ctx context.Context, in *installation) error {
		ids, err := in.lines(ctx, `SELECT id::text FROM (`+idsSQL+`) m`, in.prefix(label))
		if err != nil {
			return err
		}
		return in.run(ctx, slices.Concat(args, ids)...)
	}
}

// invoke returns an action that runs a jetbox command.
func invoke(args ...string) action {
	return func(ctx context.Context, in *installation) error { return in.run(ctx, args...) }
}

// unfinishedSQL lists the current round's messages that have not ended as their workload expects.
const unfinishedSQL = `
SELECT format('%s is %s%s, want %s', m.name, s.status, ' (' || coalesce(s.reason, s.waits_for) || ')', m.want)
FROM app.sent m, jetbox.message_status(m.id) s
WHERE starts_with(m.name, $1) AND m.want NOT IN (s.status, '` + never + `')
	AND NOT (m.want = '` + anyEnd + `' AND s.status IN ('done', 'dead', 'merged'))
ORDER BY m.name`

// awaitEnds waits until the round's messages have the expected statuses. This also catches a fault that affects both
// installations alike, which no comparison would show.
func awaitEnds(ctx context.Context, in *installation) error {
	var unfinished []string
	err := in.poll(ctx, "the messages to end", func() (bool, error) {
		now, err := in.lines(ctx, unfinishedSQL, fmt.Sprintf("round%d/", in.round))
		if err == nil {
			unfinished = now
		}
		return len(now) == 0, err
	})
	if err != nil {
		return fmt.Errorf("%w\n%s", err, excerpt(unfinished))
	}
	return nil
}

// lines runs a query that returns one text column.
func (in *installation) lines(ctx context.Context, query string, args ...any) ([]string, error) {
	rows, err := in.db.Query(ctx, query, args...)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, pgx.RowTo[string])
}
