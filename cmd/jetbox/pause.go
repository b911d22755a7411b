package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/cmd/internal/config"
	"github.com/jetboxhq/jetbox/internal/admin/audit"
	"github.com/jetboxhq/jetbox/internal/admin/locate"
	"github.com/jetboxhq/jetbox/internal/admin/operator"
	"github.com/jetboxhq/jetbox/internal/wait"
	"github.com/jetboxhq/jetbox/outbox"
)

type pauseCommand struct {
	Consumer pauseConsumerCommand `cmd:"" help:"Stop giving messages to the workers of a consumer." example:"jetbox pause consumer worker --for 10m"`
	Relay    pauseRelayCommand    `cmd:"" help:"Stop the relay from publishing." example:"jetbox pause relay --for 10m"`
}

type resumeCommand struct {
	Consumer resumeConsumerCommand `cmd:"" help:"Give messages to the workers of a consumer again." example:"jetbox resume consumer worker"`
	Relay    resumeRelayCommand    `cmd:"" help:"Let the relay publish again." example:"jetbox resume relay"`
}

type pauseTime struct {
	For config.Duration `placeholder:"DURATION" help:"How long, such as 10m. If not given, until jetbox resume."`
}

func (p pauseTime) duration() time.Duration {
	return cmp.Or(time.Duration(p.For), operator.UntilResumed)
}

type pauseConsumerCommand struct {
	resumeConsumerCommand
	pauseTime
}

func (c pauseConsumerCommand) Run(ctx context.Context, w console) error {
	return c.set(ctx, w, c.duration())
}

type resumeRelayCommand struct{ operatorFlags }

func (c resumeRelayCommand) Run(ctx context.Context, w console) error {
	return c.with(ctx, w, func(conn *pgx.Conn) error {
		if err := operator.PauseRelay(ctx, conn, actor(), 0); err != nil {
			return err
		}
		return c.say(w, paused{Action: audit.Resume, What: "relay"}, "the relay publishes again")
	})
}

type pauseRelayCommand struct {
	operatorFlags
	pauseTime
}

// Run returns once nothing is published any more.
func (c pauseRelayCommand) Run(ctx context.Context, w console) error {
	return c.with(ctx, w, func(conn *pgx.Conn) error {
		before, err := outbox.ReadStatus(ctx, conn)
		if err != nil {
			return err
		}
		if err := operator.PauseRelay(ctx, conn, actor(), c.duration()); err != nil {
			return err
		}
		line := "the relay is paused"
		switch {
		case before.PausedUntil != nil: // none publishes
		case before.Leader == "":
			line = "no relay runs, and one that starts will wait"
		default:
			if err := c.waitUntilPaused(ctx, conn, before.Epoch); err != nil {
				return err
			}
		}
		if c.For > 0 {
			line += " for " + c.duration().String()
		}
		line += "; to go on: " + c.command("resume relay")
		return c.say(w, paused{Action: audit.Pause, What: "relay"}, line)
	})
}

// waitUntilPaused waits for the relay to give up the epoch in which it has published.
func (c pauseRelayCommand) waitUntilPaused(ctx context.Context, conn *pgx.Conn, epoch int64) error {
	var s outbox.Status // the relay finishes what is on its way to NATS
	err := wait.Until(ctx, 30*time.Second, func() (_ bool, err error) {
		s, err = outbox.ReadStatus(ctx, conn)
		return s.Epoch > epoch || s.Leader == "", err
	})
	if errors.Is(err, wait.ErrLate) || ctx.Err() != nil {
		return fmt.Errorf("relay %s still publishes: it may wait for NATS; to look: %s", s.Leader, c.command("doctor"))
	}
	return err
}

type paused struct {
	Action   string `json:"action"`
	What     string `json:"what"`
	Consumer string `json:"consumer,omitempty"`
	Stream   string `json:"stream,omitempty"`
}

type resumeConsumerCommand struct {
	operatorFlags
	consumerFlags
	Name string `arg:"" optional:"" help:"The consumer, if it is not the one in jetbox.yaml. --consumer names it too."`
}

func (c resumeConsumerCommand) Run(ctx context.Context, w console) error { return c.set(ctx, w, 0) }

// set pauses the consumer for d, or resumes it if d is zero.
func (c resumeConsumerCommand) set(ctx context.Context, w console, d time.Duration) error {
	c.Consumer = cmp.Or(c.Name, c.Consumer)
	place, err := c.place(w, c.upDatabaseFlags)
	if err != nil {
		return err
	}
	return c.with(ctx, w, func(conn *pgx.Conn) error {
		if err := place.pause(ctx, conn, d); err != nil {
			return place.missing(err)
		}
		done := paused{Action: audit.Resume, What: "consumer", Consumer: place.name, Stream: place.stream}
		line := fmt.Sprintf("consumer %s of stream %s gets messages again", place.name, place.stream)
		if d > 0 {
			done.Action = audit.Pause
			line = fmt.Sprintf("consumer %s of stream %s is paused; to go on: %s", place.name, place.stream, c.command("resume consumer")+c.asFlags())
		}
		return c.say(w, done, line)
	})
}

// pause applies the pause in NATS and Postgres, or only in Postgres if the embedded server is not running.
func (p consumerPlace) pause(ctx context.Context, conn *pgx.Conn, d time.Duration) error {
	nc, js, err := p.open(ctx, conn)
	if errors.Is(err, locate.ErrNoLeader) {
		return operator.RecordPause(ctx, conn, actor(), p.stream, p.name, d)
	}
	if err != nil {
		return err
	}
	defer nc.Close()
	return operator.PauseConsumer(ctx, conn, js, actor(), p.stream, p.name, d)
}
