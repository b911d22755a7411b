// Command compare measures jetbox and River side by side, on a PostgreSQL server that it starts itself:
//
//	make compare
//
// Every job has a payload of 256 bytes, and its handler sleeps for 1 ms. Producer, workers and, for jetbox, the relay and the
// NATS server run in this process. The systems alternate within each round, and each measurement gets a new database.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/internal/lab/usage"
	"github.com/jetboxhq/jetbox/internal/localenv"
)

type options struct {
	rounds   int
	backlog  int
	rates    []int
	duration time.Duration
	systems  []system
}

func (o *options) setRates(list string) error {
	o.rates = nil
	for text := range strings.SplitSeq(list, ",") {
		rate, err := strconv.Atoi(text)
		if err != nil {
			return err
		}
		o.rates = append(o.rates, rate)
	}
	return nil
}

func main() {
	o := options{rates: []int{5, 50, 500, 800}}
	flag.IntVar(&o.rounds, "rounds", 3, "number of times to repeat each measurement")
	flag.IntVar(&o.backlog, "backlog", 50_000, "number of jobs in the throughput measurement, or 0 to skip it")
	flag.Func("rate", "jobs per second at which to measure latency and cost, separated by commas (default 5,50,500,800)", o.setRates)
	flag.DurationVar(&o.duration, "duration", 10*time.Second, "how long to measure at each rate")
	flag.Parse()
	if o.rounds < 1 || o.backlog < 0 || int(o.duration.Seconds()*float64(slices.Min(o.rates))) < 1 {
		log.Fatal("-rounds, -rate and -duration must be positive, and -backlog must not be negative")
	}
	o.systems = []system{riverSystem, handleSystem, handleTxSystem}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	results, err := run(ctx, o)
	stop()
	if err == nil {
		err = report(o, results)
	}
	if err != nil {
		log.Fatal(err)
	}
}

// run returns the results of all rounds, by the name of the system.
func run(ctx context.Context, o options) (_ map[string][]result, err error) {
	dir, err := os.MkdirTemp("", "jetbox-compare-")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	postgres, err := localenv.StartPostgres(ctx, dir, "shared_buffers=512MB", "max_wal_size=4GB", "checkpoint_timeout=30min", usage.CountStatements)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, postgres.Stop()) }()
	server, err := pgxpool.ParseConfig(postgres.URL())
	if err != nil {
		return nil, err
	}
	log.Print("using ", postgres.Origin())
	results := map[string][]result{}
	for round := range o.rounds {
		for _, s := range o.systems {
			r, err := measure(ctx, server, s, o)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", s.name, err)
			}
			log.Printf("round %d of %d: %s: %+v", round+1, o.rounds, s.name, r)
			results[s.name] = append(results[s.name], r)
		}
	}
	return results, nil
}

// row is a line of the report.
type row struct {
	name, format string
	of           func(result) float64
}

func rows(o options) (all []row) {
	if o.backlog > 0 {
		all = []row{
			{"jobs per second, 32 workers", "%.0f", func(r result) float64 { return r.Rate32 }},
			{"jobs per second, 128 workers", "%.0f", func(r result) float64 { return r.Rate128 }},
		}
	}
	for i, rate := range o.rates {
		all = append(all, []row{
			{fmt.Sprintf("at %d per second: INSERT to start, p50", rate), "%.2f ms", func(r result) float64 { return 1000 * r.Steady[i].P50.Seconds() }},
			{"  p99", "%.2f ms", func(r result) float64 { return 1000 * r.Steady[i].P99.Seconds() }},
			{"  statements per job", "%.1f", func(r result) float64 { return r.Steady[i].Statements }},
			{"  CPU of Postgres per job", "%.2f ms", func(r result) float64 { return 1000 * r.Steady[i].PostgresCPU }},
			{"  CPU of this process per job", "%.2f ms", func(r result) float64 { return 1000 * r.Steady[i].OwnCPU }},
			{"  WAL per job", "%.0f B", func(r result) float64 { return r.Steady[i].WAL }},
		}...)
	}
	return all
}

// report prints the median of each figure, and its ratio to the median of the first system.
func report(o options, results map[string][]result) error {
	var table strings.Builder
	for _, s := range o.systems {
		table.WriteString("\t" + s.name)
	}
	for _, row := range rows(o) {
		table.WriteString("\n" + row.name)
		baseline := median(results[o.systems[0].name], row.of)
		for _, s := range o.systems {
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
