package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/admin/audit"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/internal/words"
	"github.com/jetboxhq/jetbox/outbox"
)

type subscriptionCommand struct {
	List      listSubscriptionsCommand `cmd:"" help:"Show the state and the lag of each subscription." example:"jetbox subscription list --json"`
	AcceptGap acceptGapCommand         `cmd:"" help:"Let a subscription continue without the events that are missing from its stream." example:"jetbox subscription accept-gap ORDERS --yes"`
}

type listSubscriptionsCommand struct{ operatorFlags }

func (c listSubscriptionsCommand) Run(ctx context.Context, w console) error {
	return c.with(ctx, w, func(conn *pgx.Conn) error {
		list, err := outbox.ReadSubscriptions(ctx, conn)
		if err != nil {
			return err
		}
		return show(c.outputFlags, w, subscriptionsHeader, list, subscriptionRow)
	})
}

const subscriptionsHeader = "SUBSCRIPTION\tSTATE\tPOSITION\tMESSAGES BEHIND\tSECONDS BEHIND"

func subscriptionRow(s outbox.SubscriptionStatus) string {
	return fmt.Sprintf("%s\t%s\t%d\t%s\t%.0f", s.Stream, s.State(), s.Sequence, words.Number(s.LagMessages), s.LagSeconds)
}

type acceptGapCommand struct {
	operatorFlags
	Stream string `arg:"" help:"The stream of the subscription."`
	Yes    bool   `help:"Confirm that the missing events will not be processed."`
}

// acceptedGap is the output of "jetbox subscription accept-gap --json". Its format is stable.
type acceptedGap struct {
	Stream string    `json:"stream"`
	From   time.Time `json:"from"`
	Until  time.Time `json:"until"`
}

func (c acceptGapCommand) Run(ctx context.Context, w console) error {
	if !c.Yes {
		return mistakes{errors.New("accept-gap skips events that this service has not processed: add --yes to confirm")}
	}
	return c.with(ctx, w, func(conn *pgx.Conn) error {
		gap := acceptedGap{Stream: c.Stream}
		err := database.Transact(ctx, conn, func(tx pgx.Tx) (err error) {
			if gap.From, gap.Until, err = outbox.AcceptGap(ctx, tx, c.Stream); err != nil {
				return err
			}
			return audit.Record(ctx, tx, audit.Entry{Actor: actor(), Action: audit.AcceptGap, Details: audit.Details(gap)})
		})
		if errors.Is(err, outbox.ErrNoGap) {
			return mistakes{fmt.Errorf("there is no subscription to stream %s with a gap; to list the subscriptions: %s", c.Stream, c.command("subscription list"))}
		}
		if err != nil {
			return err
		}
		return c.say(w, gap, "the subscription to stream "+c.Stream+" will skip the events that are missing "+(*streams.Gap)(&gap).Period())
	})
}

// sharedStreamsSQL finds the streams that are not work queues and accept the subject pattern $1. It treats the pattern as a
// literal subject, so it can miss a stream that accepts only some of the subjects that a wildcard matches.
const sharedStreamsSQL = `SELECT coalesce(string_agg(name, ', ' ORDER BY name), '') FROM jetbox.relay_stream WHERE NOT queue AND ($1 IN ('', '>') OR $1 ~ takes)`

// warnAboutSubscribers prints a warning if an operation on the subject pattern may include events that other services receive.
func warnAboutSubscribers(ctx context.Context, w console, conn *pgx.Conn, pattern, operation string) error {
	var names string
	if err := conn.QueryRow(ctx, sharedStreamsSQL, pattern).Scan(&names); err != nil {
		return fmt.Errorf("check whether other services can receive these messages: %w", err)
	}
	if names != "" {
		_, _ = fmt.Fprintf(w.stderr, "warning: the %s applies only to this database's workers; any subscribers of %s still process these events\n", operation, names)
	}
	return nil
}
