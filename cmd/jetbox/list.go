package main

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/cmd/internal/config"
	"github.com/jetboxhq/jetbox/internal/admin/message"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
	"github.com/jetboxhq/jetbox/internal/tables/jobfilter"
)

type listCommand struct {
	operatorFlags
	filterFlags
	Limit  config.Count `default:"100" help:"The maximum number of jobs on a page."`
	Cursor string       `help:"Continue a search from the cursor that was printed with the previous page. Use the same filter."`
	All    bool         `help:"Continue to the last page, however long the search takes."`
}

// maxPage is the maximum number of jobs that one query returns, regardless of --limit.
const maxPage = 1000

func (c listCommand) Run(ctx context.Context, w console) error {
	return c.with(ctx, w, func(conn *pgx.Conn) error {
		f, err := c.filter(ctx, conn)
		if err != nil {
			return err
		}
		return c.list(ctx, w, conn, f)
	})
}

func (c listCommand) list(ctx context.Context, w console, conn *pgx.Conn, f jobfilter.Filter) (err error) {
	page := message.Found{Next: c.Cursor}
	var jobs []message.ListedJob
	for reported, more := time.Now(), true; more; {
		size := maxPage
		if !c.All {
			size = min(size, int(c.Limit)-len(jobs))
		}
		if page, err = message.Find(ctx, conn, message.Search{Filter: f, Cursor: page.Next, Limit: size, Previews: true}); err != nil {
			return err
		}
		jobs = append(jobs, page.Jobs()...)
		if more = page.Next != "" && (c.All || len(page.Messages) == size && len(jobs) < int(c.Limit)); more && time.Since(reported) > 2*time.Second {
			reported = time.Now()
			_, _ = fmt.Fprintf(w.stderr, "found %s so far%s\n", messages(int64(len(jobs))), searched(page))
		}
	}
	if len(jobs) > 0 || page.Next == "" {
		err = c.print(w, jobs)
	}
	if page.Next != "" {
		_, _ = fmt.Fprintf(w.stderr, "found %s%s, and there may be more. To continue, repeat the command with --cursor %s or with --all\n",
			messages(int64(len(jobs))), searched(page), page.Next)
	}
	return err
}

// print adds a column for the priority only if a job has one.
func (c listCommand) print(w console, jobs []message.ListedJob) error {
	const columns = "ID\tSUBJECT\tKEY\tSTATUS\tENQUEUED\tATTEMPTS\t"
	if !slices.ContainsFunc(jobs, func(j message.ListedJob) bool { return j.Priority != 0 }) {
		return show(c.outputFlags, w, columns+"ERROR\tPAYLOAD", jobs, func(j message.ListedJob) string { return jobRow(j, "") })
	}
	return show(c.outputFlags, w, columns+"PRIORITY\tERROR\tPAYLOAD", jobs, func(j message.ListedJob) string { return jobRow(j, strconv.Itoa(j.Priority)+"\t") })
}

func searched(page message.Found) string {
	if page.Back.IsZero() {
		return ""
	}
	return " going back to " + clock(&page.Back)
}

func jobRow(j message.ListedJob, priorityCell string) string {
	attempts := strconv.Itoa(j.Attempts)
	if j.Attempts == 0 && (j.State == jobfilter.Done || j.State == jobfilter.Cancelled) { // earlier releases did not keep the count
		attempts = "-"
	}
	return fmt.Sprintf("%s\t%s\t%s\t%s\t%s\t%s\t%s%s\t%s", j.ID, harmless(j.Subject), harmless(j.Key), j.State, clock(&j.EnqueuedAt), attempts, priorityCell,
		harmless(j.Error), harmless(j.Preview))
}

type errorsCommand struct {
	operatorFlags
	Since *string `placeholder:"TIME" help:"Also include finished jobs that failed at or after this time, such as 2026-11-22T10:00:00Z, or 12h for twelve hours ago."`
	Until *string `placeholder:"TIME" help:"Also include finished jobs that failed before this time, in the same format as --since."`
}

func (c errorsCommand) Run(ctx context.Context, w console) error {
	return c.with(ctx, w, func(conn *pgx.Conn) error {
		period, err := contentFlags{Since: c.Since, Until: c.Until}.filter(ctx, conn)
		if err != nil {
			return err
		}
		groups, err := deadletter.ErrorGroups(ctx, conn, period.Since, period.Until)
		if err != nil {
			return err
		}
		return show(c.outputFlags, w, "JOBS\tSTATE\tCONSUMER\tSUBJECT\tFIRST\tLAST\tEXAMPLE\tTYPE\tMESSAGE", groups, func(g deadletter.ErrorGroup) string {
			return fmt.Sprintf("%d\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s", g.Jobs, g.State, g.Consumer, harmless(g.Subject), clock(&g.First), clock(&g.Last), g.Example,
				harmless(g.Type), harmless(g.Message))
		})
	})
}
