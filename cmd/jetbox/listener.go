package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/admin/operator"
	"github.com/jetboxhq/jetbox/internal/words"
)

type listenerCommand struct {
	List   listListenersCommand  `cmd:"" help:"Show which handlers listen to which events." example:"jetbox listener list --json"`
	Remove removeListenerCommand `cmd:"" help:"Stop events from creating jobs for a handler. This fails while a running process declares the listener." example:"jetbox listener remove jobs.mail"`
}

type listListenersCommand struct{ operatorFlags }

func (c listListenersCommand) Run(ctx context.Context, w console) error {
	return c.with(ctx, w, func(conn *pgx.Conn) error {
		list, err := operator.ListListeners(ctx, conn)
		if err != nil {
			return err
		}
		return show(c.outputFlags, w, "HANDLER\tLISTENS TO\tPROGRAMS\tSTATE", list, func(l operator.Listener) string {
			return fmt.Sprintf("%s\t%s\t%s\t%s", harmless(l.Subject), harmless(l.Pattern), harmless(strings.Join(l.Programs, ", ")), l.Description)
		})
	})
}

type removeListenerCommand struct {
	operatorFlags
	Subject    string  `arg:"" help:"The handler's subject."`
	Pattern    *string `placeholder:"PATTERN" help:"Remove only the listener with exactly this pattern, instead of all of the handler's listeners."`
	CancelJobs bool    `help:"Also cancel the unfinished jobs that events have created for the listener, without asking. Jobs that were enqueued directly are kept."`
	Config     string  `placeholder:"FILE" help:"Configuration file from which the cancellation reads the name of the worker's consumer (JETBOX_CONFIG; default jetbox.yaml, if it exists)."`
}

// removedListener is the JSON output of jetbox listener remove. If jobs are cancelled, the output of jetbox cancel follows for each pattern.
type removedListener struct {
	Subject    string   `json:"subject"`
	Patterns   []string `json:"patterns"`
	Unfinished int64    `json:"unfinished_jobs"` // counted before any cancellation
}

func (c removeListenerCommand) Run(ctx context.Context, w console) error {
	if err := refuseEmpty(map[string]*string{"pattern": c.Pattern}); err != nil {
		return err
	}
	return c.with(ctx, w, func(conn *pgx.Conn) error {
		shared, err := c.whyJobsAreShared(ctx, conn)
		if err != nil {
			return err
		}
		if shared != "" && c.CancelJobs {
			return mistakes{fmt.Errorf("nothing was changed, because %s: run the command without --cancel-jobs", shared)}
		}
		done, err := c.remove(ctx, conn)
		if err != nil {
			return err
		}
		if err := c.say(w, done, fmt.Sprintf("removed the listener %s for %s", c.Subject, strings.Join(done.Patterns, ", "))); err != nil {
			return err
		}
		left := words.Count(done.Unfinished, "job that its events created is", "jobs that its events created are") + " still waiting or running"
		switch {
		case done.Unfinished == 0:
		case shared != "":
			_, _ = fmt.Fprintf(w.stderr, "%s, and %s. To list the jobs: %s\n", left, shared, c.command("list"+flags("--subject", c.Subject, "--event", *c.Pattern)))
		case c.CancelJobs || w.terminal && agrees(ctx, w, left+". Cancel "+messages(done.Unfinished)+"?"):
			return c.cancelJobs(ctx, w, done.Patterns)
		default:
			_, _ = fmt.Fprintf(w.stderr, "%s. To cancel the jobs: %s\n", left, c.cancelLine(done.Patterns))
		}
		return nil
	})
}

// whyJobsAreShared explains why the listener's jobs may also belong to a listener that stays. It returns "" if they cannot.
func (c removeListenerCommand) whyJobsAreShared(ctx context.Context, conn *pgx.Conn) (string, error) {
	if c.Pattern == nil {
		return "", nil
	}
	others, err := operator.OverlappingPatterns(ctx, conn, c.Subject, *c.Pattern)
	if len(others) == 0 {
		return "", err
	}
	return "the handler may still need the jobs, since it also listens to " + strings.Join(others, ", "), nil
}

func (c removeListenerCommand) remove(ctx context.Context, conn *pgx.Conn) (done removedListener, err error) {
	done.Subject = c.Subject
	done.Patterns, err = operator.RemoveListener(ctx, conn, actor(), c.Subject, text(c.Pattern))
	if errors.Is(err, operator.ErrNoListener) {
		name := c.Subject
		if c.Pattern != nil {
			name += " for " + *c.Pattern
		}
		return done, mistakes{fmt.Errorf("there is no listener %s; to list the listeners: %s", name, c.command("listener list"))}
	}
	if err != nil {
		return done, err
	}
	if done.Unfinished, err = operator.CountListenerJobs(ctx, conn, c.Subject, done.Patterns); err != nil {
		return done, fmt.Errorf("the listener was removed, but counting its jobs failed: %w. To cancel them: %s", err, c.cancelLine(done.Patterns))
	}
	return done, nil
}

func (c removeListenerCommand) cancelJobs(ctx context.Context, w console, patterns []string) error {
	for _, pattern := range patterns {
		cancel := cancelCommand{operatorFlags: c.operatorFlags, Config: c.Config}
		cancel.Subject, cancel.Event, cancel.Yes = &c.Subject, &pattern, true
		if err := cancel.Run(ctx, w); err != nil {
			return fmt.Errorf("the listener was removed, but cancelling its jobs failed: %w. The command that cancels them is: %s", err, c.cancelLine(patterns))
		}
	}
	return nil
}

// cancelLine returns a command line that does the same as cancelJobs.
func (c removeListenerCommand) cancelLine(patterns []string) string {
	commands := make([]string, len(patterns))
	for i, pattern := range patterns {
		commands[i] = c.command("cancel --yes" + flags("--subject", c.Subject, "--event", pattern, "--config", c.Config))
	}
	return strings.Join(commands, " && ")
}
