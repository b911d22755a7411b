package repair

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/job/wildcard"
)

// mostSubjects limits the size of the regular expression that lookAhead builds.
const mostSubjects = 200

// lookAhead compares the batches behind an unacknowledged message of a work queue, so that one long job does not delay the recovery from
// a restore. It checks only the subjects that have no messages in the stream.
//
// These batches will be compared again later, so lookAhead runs only for a short time after a leader election. Every restore or failover
// causes an election.
func (c *Comparison) lookAhead(ctx context.Context, of confirmed, s settled) error {
	if c.OwnBroker || !s.drained || time.Since(c.Elected) > c.Grace+time.Minute ||
		s.stream.Config.Retention != jetstream.WorkQueuePolicy || s.stream.State.NumSubjects > mostSubjects {
		return nil
	}
	stream, err := c.JS.Stream(ctx, of.Stream)
	if err != nil {
		return err
	}
	after := *of.UpTo
	for range maxRounds {
		entries, err := database.Collect[entry](ctx, c.Conn, "read the ledger", entriesSQL, of.Stream, after, c.Grace, c.Moves, patternOf(of.Filters))
		if err != nil || len(entries) == 0 || slices.ContainsFunc(entries, func(e entry) bool { return e.Moved }) {
			return err
		}
		info, err := stream.Info(ctx, jetstream.WithSubjectFilter(">")) // entriesSQL explains why this comes second
		if err != nil {
			return fmt.Errorf("list the subjects that have messages: %w", err)
		}
		if len(info.State.Subjects) == 0 {
			return nil // the next comparison will cover everything
		}
		s.partial, s.takes = true, "^(?!"+wildcard.Pattern(slices.Collect(maps.Keys(info.State.Subjects)))+")"
		if len(s.filters) > 0 {
			s.takes += wildcard.Pattern(s.filters)
		}
		if err := c.compare(ctx, of, entries, s); err != nil {
			return err
		}
		after = entries[len(entries)-1].Seq
	}
	return nil
}
