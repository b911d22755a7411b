package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/admin/message"
	"github.com/jetboxhq/jetbox/internal/job/wire"
	"github.com/jetboxhq/jetbox/internal/tables/jobfilter"
)

type showCommand struct {
	operatorFlags
	natsFlags
	Config string    `placeholder:"FILE" help:"Configuration file with the streams (JETBOX_CONFIG; default jetbox.yaml, if it exists)."`
	ID     uuid.UUID `arg:"" help:"The ID of a job or an event, a UUID."`
}

func (c showCommand) Run(ctx context.Context, w console) error {
	place, err := consumerFlags{natsFlags: c.natsFlags, Config: c.Config}.place(w, c.upDatabaseFlags)
	if err != nil {
		return err
	}
	return c.with(ctx, w, func(conn *pgx.Conn) error {
		status, err := message.ReadStatus(ctx, conn, c.ID)
		if err == nil && status.Status == message.Unknown { // a failover may have lost the job, and left only its dead letter
			status, err = message.ReadStatus(ctx, conn, wire.LostID(c.ID))
		}
		if err == nil {
			err = status.FindPriority(ctx, conn)
		}
		if err != nil {
			return err
		}
		if status.Status == message.Unknown {
			return c.showEvent(ctx, w, conn)
		}
		story, err := message.ReadStory(ctx, conn, status.ID)
		if err != nil {
			return err
		}
		if len(story) > 0 {
			story[0].Priority = status.Priority
		}
		if !c.JSON {
			state := status.State
			if status.Declined {
				state += ", with a negative result (declined)"
			}
			if into := status.MergedInto(); into != "" {
				state += " into " + into
			}
			if status.ID == wire.LostID(c.ID) {
				state = "no longer in the database. A copy is kept under the ID " + status.ID.String() + ", and that copy is " + state
			}
			_, _ = fmt.Fprintf(w.stdout, "%s is %s\n", c.ID, state)
			if r := status.Running; r != nil && r.Worker == "" {
				_, _ = fmt.Fprintf(w.stdout, "It has been waiting for its answer since %s, attempt %d. %s\n", clock(&r.Since), r.Attempt, harmless(r.Progress()))
			} else if r != nil {
				_, _ = fmt.Fprintf(w.stdout, "Worker %s has been running it since %s, attempt %d. %s\n", harmless(r.Worker), clock(&r.Since), r.Attempt, harmless(r.Progress()))
			} else if status.State == jobfilter.Published {
				_, _ = fmt.Fprintln(w.stdout, "Only other services receive it, and they record their progress in their own databases.")
			} else if !status.Ended() || status.Status == message.Dead {
				nc, js, away := place.open(ctx, conn)
				defer func() { nc.Close() }() // does nothing if there is none
				facts, err := holdups.Read(ctx, conn, js, away, place.declared)
				if err != nil {
					return err
				}
				next := status.Await(facts)
				_, _ = fmt.Fprintf(w.stdout, "It is waiting for %s", harmless(next.String()))
				if next.At != nil && time.Until(*next.At) > time.Minute {
					_, _ = fmt.Fprintf(w.stdout, ", at %s", clock(next.At))
				}
				_, _ = fmt.Fprintln(w.stdout)
			}
			_, _ = fmt.Fprintln(w.stdout)
		}
		if err := show(c.outputFlags, w, "TIME\tWHAT\tDETAILS", story, func(m message.Moment) string {
			return fmt.Sprintf("%s\t%s\t%s", m.At.Local().Format("2006-01-02 15:04:05.000"), m.What, harmless(m.String()))
		}); err != nil || c.JSON {
			return err
		}
		return showLogs(w, story)
	})
}

// showEvent lists the jobs of the event that has the command's ID.
func (c showCommand) showEvent(ctx context.Context, w console, conn *pgx.Conn) error {
	event, err := message.FindEvent(ctx, conn, c.ID)
	if err != nil {
		return err
	}
	if event == nil {
		return fmt.Errorf("no job or event has the ID %s, or it is so old that its records have been deleted. An event is recorded only if it has created a job", c.ID)
	}
	if !c.JSON {
		_, _ = fmt.Fprintf(w.stdout, "%s is an event on %s, which created these jobs:\n\n", c.ID, harmless(event.Subject))
	}
	return listCommand{operatorFlags: c.operatorFlags, All: true}.list(ctx, w, conn, jobfilter.Filter{Event: c.ID.String()})
}

// showLogs prints what handlers have written, line by line.
func showLogs(w console, story []message.Moment) error {
	for _, m := range story {
		if m.Log == "" {
			continue
		}
		text := "\nLog of the attempt that ended at " + m.At.Local().Format("15:04:05.000") + ":\n"
		for line := range strings.Lines(m.Log) {
			text += "    " + harmless(strings.TrimRight(line, "\r\n")) + "\n"
		}
		if _, err := fmt.Fprint(w.stdout, text); err != nil {
			return err
		}
	}
	return nil
}
