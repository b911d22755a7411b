package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/cmd/internal/config"
	"github.com/jetboxhq/jetbox/internal/admin/audit"
	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/admin/locate"
	"github.com/jetboxhq/jetbox/internal/admin/operator"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/tables/inspect"
	"github.com/jetboxhq/jetbox/internal/wait"
)

type pauseCommand struct {
	Subject  pauseSubjectCommand  `cmd:"" help:"Pause the jobs on a subject. No attempts are counted during the pause, and other subjects keep running." example:"jetbox pause subject jobs.mail --for 2h"`
	Consumer pauseConsumerCommand `cmd:"" help:"Pause the subjects that a queue has now, or the delivery of jobs to another consumer." example:"jetbox pause consumer worker --for 10m"`
	Relay    pauseRelayCommand    `cmd:"" help:"Stop the relay from publishing." example:"jetbox pause relay --for 10m"`
}

type resumeCommand struct {
	Subject  resumeSubjectCommand  `cmd:"" help:"Resume a paused subject." example:"jetbox resume subject jobs.mail"`
	Consumer resumeConsumerCommand `cmd:"" help:"Resume the delivery of jobs to a consumer's workers." example:"jetbox resume consumer worker"`
	Relay    resumeRelayCommand    `cmd:"" help:"Resume publishing by the relay." example:"jetbox resume relay"`
}

type pauseTime struct {
	For config.Duration `placeholder:"DURATION" help:"Duration of the pause, such as 10m. By default it lasts until jetbox resume."`
}

func (p pauseTime) duration() time.Duration {
	return cmp.Or(time.Duration(p.For), operator.UntilResumed)
}

// pauseLength returns the words that follow "is paused" for a pause that lasts for d.
func pauseLength(d time.Duration) string {
	if d == operator.UntilResumed {
		return ""
	}
	return " for " + d.String()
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
		before, err := inspect.ReadOutboxStatus(ctx, conn)
		if err != nil {
			return err
		}
		if err := operator.PauseRelay(ctx, conn, actor(), 0); err != nil {
			return err
		}
		line := "the relay has been resumed"
		if before.PausedUntil == nil {
			line = "the relay was not paused; to find out why jobs are waiting, run: " + c.command("status")
		}
		return c.say(w, paused{Action: audit.Resume, What: "relay"}, line)
	})
}

type pauseRelayCommand struct {
	operatorFlags
	pauseTime
}

// Run returns once nothing is published any more.
func (c pauseRelayCommand) Run(ctx context.Context, w console) error {
	return c.with(ctx, w, func(conn *pgx.Conn) error {
		before, err := inspect.ReadOutboxStatus(ctx, conn)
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
			line = "no relay is running, and any relay that starts will be paused"
		default:
			if err := c.waitUntilPaused(ctx, conn, before.Epoch); err != nil {
				return err
			}
		}
		line += pauseLength(c.duration()) + "; to resume: " + c.command("resume relay")
		return c.say(w, paused{Action: audit.Pause, What: "relay"}, line)
	})
}

// waitUntilPaused waits for the relay to give up the epoch in which it has published.
func (c pauseRelayCommand) waitUntilPaused(ctx context.Context, conn *pgx.Conn, epoch int64) error {
	var s inspect.OutboxStatus // the relay first finishes the batches that are in flight
	err := wait.Until(ctx, 30*time.Second, func() (_ bool, err error) {
		s, err = inspect.ReadOutboxStatus(ctx, conn)
		return s.Epoch > epoch || s.Leader == "", err
	})
	if errors.Is(err, wait.ErrLate) || ctx.Err() != nil {
		return fmt.Errorf("relay %s is still publishing, perhaps because it is waiting for NATS; to investigate: %s", s.Leader, c.command("doctor"))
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
	Name string `arg:"" optional:"" help:"The consumer's name. This is the same as --consumer, and overrides jetbox.yaml."`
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
		line := fmt.Sprintf("consumer %s of stream %s has been resumed", place.name, place.stream)
		if d > 0 {
			done.Action = audit.Pause
			line = fmt.Sprintf("consumer %s of stream %s is paused%s; to resume: %s", place.name, place.stream, pauseLength(d), c.command("resume consumer")+c.asFlags())
		}
		switch err := c.say(w, done, line); {
		case err != nil || d > 0 && c.Consumer != "":
			return err
		case d > 0:
			return c.listRunning(ctx, w, conn)
		}
		return c.listPaused(ctx, w, conn)
	})
}

// pause pauses or resumes the consumer. Resuming it needs an external NATS server, which may have a pause of its own.
func (p *consumerPlace) pause(ctx context.Context, conn *pgx.Conn, d time.Duration) error {
	nc, js, away := p.open(ctx, conn)
	stopped := errors.Is(away, locate.ErrNoLeader)
	if away != nil && !stopped && d == 0 {
		return away
	}
	defer nc.Close() // does nothing if there is none
	err := operator.PauseConsumer(ctx, conn, js, actor(), p.stream, p.name, d)
	switch {
	case !errors.Is(err, operator.ErrNeedsNATS):
		return err
	case stopped:
		return jetstream.ErrConsumerNotFound
	}
	return fmt.Errorf("%w: %w", operator.ErrNeedsNATS, away)
}

const runningQueuesSQL = `
SELECT stream, consumer FROM jetbox.worker_handlers WHERE handled <> '{}' AND jetbox.queue_paused_until(stream, consumer) IS NULL GROUP BY 1, 2 ORDER BY 1, 2`

// listRunning names the queues that are not paused.
func (c resumeConsumerCommand) listRunning(ctx context.Context, w console, conn *pgx.Conn) error {
	queues, err := database.Collect[struct{ Stream, Consumer string }](ctx, conn, "list the queues that keep running", runningQueuesSQL)
	for _, q := range queues {
		_, _ = fmt.Fprintf(w.stderr, "consumer %s keeps running; to pause it too: %s\n", q.Consumer, c.commandFor("pause", q.Stream, q.Consumer))
	}
	return err
}

// listPaused names the queues that are still paused.
func (c resumeConsumerCommand) listPaused(ctx context.Context, w console, conn *pgx.Conn) error {
	pauses, err := holdups.ReadSubjectPauses(ctx, conn)
	for _, p := range pauses {
		if p.Consumer != "" {
			_, _ = fmt.Fprintf(w.stderr, "%s is still paused; to resume: %s\n", p.Name(), c.commandFor("resume", p.Stream, p.Consumer))
		}
	}
	return err
}

// commandFor returns the command that pauses or resumes another consumer.
func (c resumeConsumerCommand) commandFor(verb, stream, consumer string) string {
	c.Stream, c.Consumer = stream, consumer
	return c.command(verb+" consumer") + c.asFlags()
}
