package bench

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jetboxhq/jetbox/internal/host/process"
	"github.com/jetboxhq/jetbox/internal/lab/usage"
)

// CostResult is what one job costs at a steady rate, from its INSERT to its effect, with jetbox up and a SQL handler. All values are
// medians over the rounds. A CPU time is zero if it cannot be measured; see package usage.
type CostResult struct {
	Bench       string  `json:"bench"`
	Rate        int     `json:"rate"`
	Statements  float64 `json:"statements_per_job"`
	PostgresCPU float64 `json:"postgres_cpu_ms_per_job"`
	OwnCPU      float64 `json:"jetbox_cpu_ms_per_job"`
	tally
}

func (r CostResult) String() string {
	return fmt.Sprintf("cost per job at %d/s: %.1f statements, %s in Postgres, %s in jetbox up; %s effects, %d duplicated",
		r.Rate, r.Statements, cpuText(r.PostgresCPU), cpuText(r.OwnCPU), count(float64(r.Effects)), r.Doubled)
}

func cpuText(ms float64) string {
	if ms == 0 {
		return "unknown CPU time"
	}
	return fmt.Sprintf("%.2f ms of CPU", ms)
}

// cost measures each rate in turn, with one job per transaction.
func (l *lab) cost(ctx context.Context, report *Report) (err error) {
	up, err := l.startUp(ctx, "file")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stop(up)) }()
	for _, rate := range []int{5, 50, 500} {
		r, m := CostResult{Bench: "cost", Rate: rate}, medians{}
		for i := range l.Rounds {
			if err := l.costRound(ctx, up, &r, m); err != nil {
				return fmt.Errorf("%d jobs per second: %w", rate, err)
			}
			l.Say("cost at %d/s %d/%d: %.1f statements per job", rate, i+1, l.Rounds, m[&r.Statements][i])
		}
		report.Results = append(report.Results, r)
	}
	return nil
}

// spent holds a number of statements, and CPU times in milliseconds.
type spent struct{ statements, postgres, own float64 }

func (l *lab) spent(ctx context.Context, up *process.Process) (spent, error) {
	statements, countErr := usage.Statements(ctx, l.db)
	postgres, cpuErr := usage.PostgresCPU(ctx, l.db)
	return spent{statements, 1000 * postgres.Seconds(), 1000 * usage.CPU(up.PID()).Seconds()}, errors.Join(countErr, cpuErr)
}

// costRound records in m what a job costs at r.Rate. It begins with some jobs that are not measured, so that the relay can adapt to the
// rate, and so that the jobs in flight at the start compensate for the jobs in flight at the end.
func (l *lab) costRound(ctx context.Context, up *process.Process, r *CostResult, m medians) error {
	n := max(int(l.Duration.Seconds()*float64(r.Rate)), 1)
	warmUp := n/10 + 1
	if err := l.insertSteadily(ctx, "work.steady", r.Rate, warmUp); err != nil {
		return err
	}
	before, err := l.spent(ctx, up)
	if err == nil {
		err = l.insertSteadily(ctx, "work.steady", r.Rate, n)
	}
	if err != nil {
		return err
	}
	after, err := l.spent(ctx, up)
	if err == nil {
		_, err = l.until(ctx, warmUp+n, effectsSQL, warmUp+n)
	}
	if err != nil {
		return err
	}
	m.add(&r.Statements, (after.statements-before.statements)/float64(n))
	m.add(&r.PostgresCPU, (after.postgres-before.postgres)/float64(n))
	m.add(&r.OwnCPU, (after.own-before.own)/float64(n))
	return r.add(ctx, l, warmUp+n)
}

// insertSteadily inserts n jobs at even intervals, which gives jetbox the least opportunity to batch them.
func (l *lab) insertSteadily(ctx context.Context, name string, rate, n int) error {
	to, payload, each := subject(l.jobs, name), l.payload(), time.Second/time.Duration(rate)
	return paced(ctx, int(l.db.Config().MaxConns), n, time.Now().Add(each), each, func(ctx context.Context, _ int) error {
		return l.exec(ctx, "insert", dueSQL, to, nil, payload)
	})
}
