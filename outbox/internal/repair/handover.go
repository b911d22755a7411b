package repair

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/job/wildcard"
)

// A batch of a work queue may be settled before it has been compared with the inboxes. If a deployment then deletes a consumer or
// moves its subjects, no other check covers that consumer's messages in the batch, so its comparison has to catch up first.

// hasLostSubjects reports whether a consumer of an external work queue has been deleted, or has lost subjects since the last comparison.
// s and err are the results of Comparison.settled.
func (c *Comparison) hasLostSubjects(of confirmed, s settled, err error) bool {
	lost := errors.Is(err, jetstream.ErrConsumerNotFound) || err == nil && wildcard.Gained(s.filters, of.Filters)
	return lost && !c.OwnBroker && of.Took == nil && of.UpTo != nil && s.stream.Config.Retention == jetstream.WorkQueuePolicy
}

// catchUpSQL returns the last settled batch, and a regular expression for the subjects that have never had a consumer outside this database.
const catchUpSQL = `SELECT (` + settledSQL + `), concat('^', string_agg('(?!' || takes || ')', '')) FROM jetbox.outside_consumer WHERE stream = $1`

// catchUp compares the settled batches after the consumer's checkpoint. It checks all local subjects, because the consumer's former
// subjects may not have been recorded. The result is false if batches remain for the next comparison.
func (c *Comparison) catchUp(ctx context.Context, of confirmed, stream *jetstream.StreamInfo) (done bool, err error) {
	s := settled{stream: stream, filters: of.Filters}
	var last int64
	if err := c.Conn.QueryRow(ctx, catchUpSQL, of.Stream).Scan(&last, &s.takes); err != nil {
		return false, fmt.Errorf("find the last settled batch: %w", err)
	}
	for range maxRounds {
		entries, err := database.Collect[entry](ctx, c.Conn, "read the ledger", entriesSQL, of.Stream, of.UpTo, time.Duration(0), c.Moves, patternOf(of.Filters))
		if entries = slices.DeleteFunc(entries, func(e entry) bool { return e.Seq > last }); err != nil || len(entries) == 0 {
			return true, err
		}
		if err := c.compare(ctx, of, entries, s); err != nil {
			return false, err
		}
		of.UpTo = &entries[len(entries)-1].Seq
	}
	return false, nil
}
