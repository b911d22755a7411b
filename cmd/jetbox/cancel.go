package main

import (
	"context"
	"errors"
	"fmt"
	"os/signal"
	"syscall"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/admin/message"
	"github.com/jetboxhq/jetbox/internal/admin/operator"
	"github.com/jetboxhq/jetbox/internal/tables/jobfilter"
	"github.com/jetboxhq/jetbox/internal/words"
)

type cancelCommand struct {
	operatorFlags
	filterFlags
	confirmFlags
	Config string      `placeholder:"FILE" help:"Configuration file from which to read the name of the worker's consumer (JETBOX_CONFIG; default jetbox.yaml, if it exists)."`
	IDs    []uuid.UUID `arg:"" optional:"" name:"id" help:"The IDs of the jobs."`
}

func (c cancelCommand) Run(ctx context.Context, w console) error {
	file, unread := newEnvironment(w.environ).file(c.Config)
	file, unknown := file.For(c.Database)
	if err := found(unread, unknown); err != nil {
		return err
	}
	if err := c.checkNotEmpty(); err != nil {
		return err
	}
	switch filtered := !c.isZero() || c.All; {
	case len(c.IDs) > 0 && (filtered || c.DryRun):
		return mistakes{errors.New("job IDs cannot be combined with a filter, --all or --dry-run")}
	case len(c.IDs) == 0 && !filtered:
		return mistakes{errors.New("specify job IDs, a filter such as --subject or --key, or --all")}
	case filtered:
		return c.with(ctx, w, func(conn *pgx.Conn) error { return c.cancelMatches(ctx, w, conn, file.ConsumerName()) })
	}
	return c.with(ctx, w, func(conn *pgx.Conn) error {
		var errs []error
		for _, id := range c.IDs {
			err := operator.Cancel(ctx, conn, actor(), id, file.ConsumerName())
			state, wrongState := errors.AsType[*operator.StateError](err)
			switch {
			case wrongState && state.Status.Status == message.Unknown:
				err = fmt.Errorf("no job has the ID %s, or the job is so old that its records have been deleted", id)
			case wrongState && state.Status.MergedInto() != "":
				err = fmt.Errorf("job %s is merged into another job; cancel that job with: %s", id, c.command("cancel "+state.Status.MergedInto()))
			case wrongState:
				err = fmt.Errorf("job %s is %s: only an unfinished job can be cancelled", id, state.Status.State)
			case errors.Is(err, inbox.ErrForgotten):
				err = fmt.Errorf("job %s is older than the inbox retention, so no worker will run it", id)
			case err == nil:
				err = c.say(w, map[string]string{"cancelled": id.String()}, "cancelled: "+id.String())
			}
			errs = append(errs, err)
		}
		return errors.Join(errs...)
	})
}

// cancelledMany is the JSON output of jetbox cancel with a filter.
type cancelledMany struct {
	Action   string `json:"action"`
	DryRun   bool   `json:"dry_run"`
	Messages int64  `json:"messages"`
}

func (c cancelCommand) cancelMatches(ctx context.Context, w console, conn *pgx.Conn, consumer string) error {
	f, err := c.filter(ctx, conn)
	if err != nil {
		return err
	}
	if err := warnAboutSubscribers(ctx, w, conn, f.Subject, "cancellation"); err != nil {
		return err
	}
	if err := warnAboutSelection(ctx, w, conn, f); err != nil {
		return err
	}
	if c.DryRun || !c.Yes {
		n, err := operator.CountCancellable(ctx, conn, f)
		switch {
		case err != nil:
			return err
		case c.DryRun:
			return c.say(w, cancelledMany{"cancel", true, n}, "would cancel "+messages(n))
		case n == 0:
			return c.say(w, cancelledMany{"cancel", false, n}, "no unfinished jobs match the filter")
		}
		if err := confirm(ctx, w, "cancel", n); err != nil {
			return err
		}
	}
	// Treat SIGHUP as an interrupt. Otherwise, it would kill a process that has no terminal, and the pause that the
	// cancellation sets would stay in effect.
	if !signal.Ignored(syscall.SIGHUP) {
		var stop context.CancelFunc
		ctx, stop = signal.NotifyContext(ctx, syscall.SIGHUP)
		defer stop()
	}
	// An interrupt breaks the connection that is in use, and CancelAll then needs a new one to end its pause.
	pool, err := poolLike(ctx, conn)
	if err != nil {
		return err
	}
	defer pool.Close()
	n, err := operator.CancelAll(ctx, pool, actor(), f, []string{consumer}, func(n int64) {
		_, _ = fmt.Fprintf(w.stderr, "cancelling %s\n", messages(n))
	})
	if err != nil && ctx.Err() != nil {
		outcome := "so no job was cancelled, unless the cancellation was already being committed"
		if n > 0 {
			outcome = "after it had cancelled " + messages(n)
		}
		interrupted := fmt.Errorf("the command was interrupted, %s. Matching jobs that were running may have been stopped. "+
			"Run the command again to finish the cancellation", outcome)
		if errors.Is(err, operator.ErrStillPaused) {
			return errors.Join(interrupted, err)
		}
		return interrupted
	}
	if err != nil {
		return err
	}
	return c.say(w, cancelledMany{"cancel", false, n}, "cancelled "+messages(n))
}

// warnAboutSelection warns if cancelling by f affects more or fewer jobs than the filter suggests.
func warnAboutSelection(ctx context.Context, w console, conn *pgx.Conn, f jobfilter.Filter) error {
	merged, err := operator.CountMerged(ctx, conn, f)
	if err != nil {
		return fmt.Errorf("count the merged jobs: %w", err)
	}
	if merged > 0 {
		_, _ = fmt.Fprintf(w.stderr, "warning: %s merged into the matching jobs because of a unique_key, and will not run either, regardless of the filter\n",
			words.Count(merged, "other job was", "other jobs were"))
	}
	if f.Error == "" || f.Status != "" {
		return nil
	}
	f.Status = jobfilter.Running
	running, err := operator.CountCancellable(ctx, conn, f)
	if running > 0 {
		_, _ = fmt.Fprintf(w.stderr, "warning: skipping %s running again after this error; to cancel running jobs, repeat the command with --status running\n",
			words.Count(running, "job that is", "jobs that are"))
	}
	return err
}

// poolLike returns a pool whose connections have the same configuration as conn.
func poolLike(ctx context.Context, conn *pgx.Conn) (*pgxpool.Pool, error) {
	cfg, err := pgxpool.ParseConfig(conn.Config().ConnString())
	if err != nil {
		return nil, err
	}
	cfg.ConnConfig, cfg.MinConns = conn.Config(), 0
	return pgxpool.NewWithConfig(ctx, cfg)
}
