package differential

import (
	"context"
	"fmt"
	"time"

	"github.com/jetboxhq/jetbox/internal/database"
)

// passRetentions returns the steps that advance time beyond the retention periods of the outbox, the ledger and the inbox.
func passRetentions() []step {
	// Each pass triggers one cleanup by the relay. The first cleanup starts a new outbox partition, and the later ones
	// prune the ledger and truncate the old partition. The last cleanup runs after the inbox partitions have been dropped,
	// so that both relays notice the dropped partitions before the broker is lost.
	pass := inBoth("let two days pass, and wait for the relay's cleanup", passTwoDays)
	return []step{
		pass, pass, inBoth("drop the inbox partitions of earlier weeks", ageInbox), pass,
		inBoth("wait until the outbox partition with the round's messages is truncated", awaitTruncation),
	}
}

const (
	// cycleSQL returns how many outbox partitions were filled before the current one.
	cycleSQL = `SELECT last_value >> 24 FROM jetbox.outbox_id_seq`
	// publishedSQL checks that the relay has published a message from the current partition, and that no message is pending.
	publishedSQL = `
SELECT EXISTS (SELECT FROM jetbox.relay_batch WHERE last_id >> 24 >= $1)
	AND NOT EXISTS (SELECT FROM jetbox.outbox o, jetbox.relay_position p WHERE NOT jetbox.covers(p.snap, p.prev_snap, p.pos_id, o.id, o.xid))`
)

// passTwoDays simulates two days passing, and waits until the relay's cleanup has started a new outbox partition. The relay
// does that only if the current partition has a published message, so passTwoDays sends a message first.
func passTwoDays(ctx context.Context, in *installation) error {
	var cycle int64
	if err := in.db.QueryRow(ctx, cycleSQL).Scan(&cycle); err != nil {
		return err
	}
	in.days += 2
	return inOrder(
		send(messages{subject: "sql", label: fmt.Sprint("day", in.days), count: 1, want: done}),
		await("the relay to publish", publishedSQL, cycle),
		ageLedger,
		cleanUpUntil("a new outbox partition", `SELECT (`+cycleSQL+`) > $1`, cycle),
	)(ctx, in)
}

// ageLedger backdates the ledger so that the relay prunes it. The relay keeps the ledger for twice the outbox's retention.
func ageLedger(ctx context.Context, in *installation) error {
	return in.exec(ctx, `UPDATE jetbox.relay_batch SET published_at = published_at - interval '49 hours'`)
}

// truncatedSQL checks that the partition with the round's messages was truncated. That is the oldest of the three partitions
// that passTwoDays has closed. The query looks only for finished messages from before the round, because unfinished messages
// may remain in the outbox.
const truncatedSQL = `
SELECT NOT EXISTS (SELECT FROM jetbox.outbox o JOIN jetbox.inbox i USING (message_id) WHERE o.id >> 24 <= (` + cycleSQL + `) - 3)`

// awaitTruncation makes sure that the scenario really tests a truncated outbox.
func awaitTruncation(ctx context.Context, in *installation) error {
	return cleanUpUntil("the outbox partition to be truncated", truncatedSQL)(ctx, in)
}

// cleanUpUntil triggers the relay's cleanup until the query returns true. A relay cleans up once a minute and whenever it
// becomes the leader, so pausing and resuming the relay triggers a cleanup immediately, without affecting the broker.
func cleanUpUntil(what, query string, args ...any) action {
	return func(ctx context.Context, in *installation) error {
		var triggered time.Time
		return in.poll(ctx, what, func() (bool, error) {
			if ok, err := in.holds(ctx, query, args...); ok || err != nil || time.Since(triggered) < 8*time.Second {
				return ok, err
			}
			defer func() { triggered = time.Now() }()
			if err := in.run(ctx, "pause", "relay"); err != nil {
				return false, err
			}
			return false, in.run(ctx, "resume", "relay")
		})
	}
}

// ageInboxSQL runs the inbox's maintenance, and returns the first day that the inbox still covers.
const ageInboxSQL = `SELECT first_day FROM jetbox.maintain_inbox('2 days', '14 days')`

// agedSQL checks that the old partitions are gone. The inbox may keep a partition while the outbox has one of its messages, which is
// accepted if $2 is true. It is a separate statement, because Postgres cannot drop a partition that the same statement reads.
const agedSQL = `
SELECT $1::date > (now() AT TIME ZONE 'UTC')::date - 9
	OR $2 AND EXISTS (SELECT FROM jetbox.outbox JOIN jetbox.inbox i USING (message_id) WHERE i.day < $1::date + 7)`

const undefinedTable = "42P01"

// ageInbox removes the messages with old IDs from the inbox. The inbox derives a message's age from its ID, which
// cannot be backdated, so ageInbox runs the inbox's maintenance with a short retention instead. Each maintenance run
// drops at most one weekly partition.
func ageInbox(ctx context.Context, in *installation) error {
	if err := in.exec(ctx, `DELETE FROM jetbox.retention_request`); err != nil && database.Code(err) != undefinedTable { // schema 160 has no such table
		return err
	}
	runs := 0
	err := in.poll(ctx, "the inbox to drop its old partitions", func() (bool, error) {
		runs++
		var firstDay time.Time
		if err := in.db.QueryRow(ctx, ageInboxSQL).Scan(&firstDay); err != nil {
			return false, err
		}
		return in.holds(ctx, agedSQL, firstDay, runs >= 3)
	})
	if err != nil {
		return err
	}
	return in.exec(ctx, `SELECT jetbox.maintain_inbox('14 days', '14 days')`)
}
