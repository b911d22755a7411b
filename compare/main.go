// Command compare measures jetbox and River side by side, on a PostgreSQL server that it starts itself:
//
//	make compare
//
// Every job has a payload of 256 bytes. Its handler either sleeps for 1 ms, which stands for an external call, or inserts a
// row in the transaction that completes the job. Producer, workers and, for jetbox, the relay and the NATS server run in this
// process. The systems alternate within each round, and each measurement gets a new database.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/host/localenv"
	"github.com/jetboxhq/jetbox/internal/lab/usage"
)

// transactions is the number of transactional handlers that run concurrently.
const transactions = 16

// A comparison measures the same work on several systems. The first system is the baseline.
type comparison struct {
	title    string
	systems  []system
	workers  int
	backlog  int   // the number of jobs in the throughput measurement
	rates    []int // the jobs per second at which latency and cost are measured
	duration time.Duration
	start    bool // measure how long the first job takes, and nothing else
}

func (c *comparison) setRates(list string) error {
	c.rates = nil
	for text := range strings.SplitSeq(list, ",") {
		rate, err := strconv.Atoi(text)
		if err != nil {
			return err
		}
		c.rates = append(c.rates, rate)
	}
	return nil
}

func main() {
	calls := comparison{title: "external calls", systems: []system{riverCalls, jetboxCalls}, workers: 128, rates: []int{5, 50, 500}}
	rounds := flag.Int("rounds", 3, "number of times to repeat each measurement")
	flag.IntVar(&calls.backlog, "backlog", 40_000, "number of jobs in the throughput measurement of external calls, or 0 to skip all throughput "+
		"measurements; the other comparisons use fewer")
	flag.Func("rate", "jobs per second at which to measure latency and cost, separated by commas (default 5,50,500)", calls.setRates)
	flag.DurationVar(&calls.duration, "duration", 5*time.Second, "how long to measure at each rate")
	aged := flag.Bool("aged", false, "measure only throughput, and add an inbox with a year of partitions")
	only := flag.String("only", "", "run only the comparisons whose title contains this text, such as transactions, rules or start")
	flag.Parse()
	if *rounds < 1 || calls.backlog < 0 || int(calls.duration.Seconds()*float64(slices.Min(calls.rates))) < 1 {
		log.Fatal("-rounds must be positive, -backlog must not be negative, and -duration must be long enough for one job at each -rate")
	}
	comparisons := []comparison{calls, {
		title: "transactions", systems: []system{riverTransactions, jetboxTransactions, jetboxFunction, jetboxBatches}, workers: transactions, backlog: calls.backlog / 3,
	}, {
		title: "rules", systems: jetboxRules, workers: transactions, backlog: calls.backlog / 5,
	}, {
		title: "rules, one key", systems: []system{underRule("ordered", 1, orderedSQL)}, workers: transactions, backlog: calls.backlog / 40,
	}, {
		title: "start", systems: []system{riverTransactions, jetboxTransactions}, workers: transactions, start: true,
	}}
	if *aged {
		comparisons[0].systems, comparisons[0].rates = append(calls.systems, afterAYear(jetboxCalls)), nil
		comparisons[1].systems = append(comparisons[1].systems, afterAYear(jetboxTransactions))
	}
	comparisons = slices.DeleteFunc(comparisons, func(c comparison) bool { return !strings.Contains(c.title, *only) })
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	err := run(ctx, *rounds, comparisons...)
	stop()
	if err != nil {
		log.Fatal(err)
	}
}

// run starts Postgres, and measures and reports each comparison.
func run(ctx context.Context, rounds int, comparisons ...comparison) (err error) {
	dir, err := os.MkdirTemp("", "jetbox-compare-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	postgres, err := localenv.StartPostgres(ctx, dir, "shared_buffers=512MB", "max_wal_size=4GB", "checkpoint_timeout=30min", usage.CountStatements)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, postgres.Stop()) }()
	server, err := pgxpool.ParseConfig(postgres.URL())
	if err != nil {
		return err
	}
	log.Printf("using %d cores and %s", runtime.NumCPU(), postgres.Origin())
	fmt.Println("Figures are medians, followed by their ratio to the first column. Higher is better only for jobs per second.")
	for _, c := range comparisons {
		results := map[string][]result{}
		for round := range rounds {
			for _, s := range c.systems {
				log.Printf("%s, round %d of %d: %s", c.title, round+1, rounds, s.name)
				r, err := measure(ctx, server, s, c)
				if err != nil {
					return fmt.Errorf("%s: %w", s.name, err)
				}
				results[s.name] = append(results[s.name], r)
			}
		}
		if err := report(c, results); err != nil {
			return err
		}
	}
	return nil
}

// row is a line of the report.
type row struct {
	name, format string
	of           func(result) float64
}

func rows(c comparison) (all []row) {
	if c.start {
		return []row{
			{"until the first job is complete", "%.0f ms", func(r result) float64 { return 1000 * r.Start.Wall.Seconds() }},
			{"  CPU time", "%.0f ms", func(r result) float64 { return 1000 * r.Start.CPU.Seconds() }},
			{"with a new database", "%.0f ms", func(r result) float64 { return 1000 * (r.Setup.Wall + r.Start.Wall).Seconds() }},
			{"  CPU time", "%.0f ms", func(r result) float64 { return 1000 * (r.Setup.CPU + r.Start.CPU).Seconds() }},
		}
	}
	if c.backlog > 0 {
		all = []row{{fmt.Sprintf("jobs per second, %d workers", c.workers), "%.0f", func(r result) float64 { return r.Throughput }}}
	}
	for i, rate := range c.rates {
		all = append(all, []row{
			{fmt.Sprintf("at %d per second: INSERT to start, p50", rate), "%.2f ms", func(r result) float64 { return 1000 * r.Steady[i].P50.Seconds() }},
			{"  p99", "%.2f ms", func(r result) float64 { return 1000 * r.Steady[i].P99.Seconds() }},
			{"  statements per job", "%.1f", func(r result) float64 { return r.Steady[i].Statements }},
			{"  CPU time per job", "%.2f ms", func(r result) float64 { return 1000 * (r.Steady[i].PostgresCPU + r.Steady[i].OwnCPU) }},
			{"    of that, in Postgres", "%.2f ms", func(r result) float64 { return 1000 * r.Steady[i].PostgresCPU }},
			{"  WAL per job", "%.0f B", func(r result) float64 { return r.Steady[i].WAL }},
		}...)
	}
	return all
}

// report prints the median of each figure, and its ratio to the median of the first system.
func report(c comparison, results map[string][]result) error {
	var table strings.Builder
	table.WriteString(c.title)
	for _, s := range c.systems {
		table.WriteString("\t" + s.name)
	}
	for _, row := range rows(c) {
		table.WriteString("\n" + row.name)
		baseline := median(results[c.systems[0].name], row.of)
		for _, s := range c.systems {
			m := median(results[s.name], row.of)
			fmt.Fprintf(&table, "\t"+row.format+" (%.2f)", m, m/baseline)
		}
	}
	w := tabwriter.NewWriter(os.Stdout, 0, 0, 3, ' ', 0)
	_, err := fmt.Fprintln(w, table.String())
	return errors.Join(err, w.Flush())
}

func median(results []result, of func(result) float64) float64 {
	values := make([]float64, len(results))
	for i, r := range results {
		values[i] = of(r)
	}
	slices.Sort(values)
	return (values[(len(values)-1)/2] + values[len(values)/2]) / 2
}
