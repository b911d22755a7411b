package bench

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/lab/tempdb"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/outbox"
)

// origin is where the producers of a benchmark insert their messages.
type origin struct {
	database *pgxpool.Config
	prefix   string // the prefix of the subjects
}

// SubscriptionResult compares events imported from another database with local messages. Both are measured from the INSERT to
// the committed effect.
type SubscriptionResult struct {
	Bench     string  `json:"bench"`
	Rate      float64 `json:"rate"` // the throughput at saturation, with 100 messages per transaction
	LocalRate float64 `json:"local_rate"`
	Ratio     float64 `json:"ratio"`
	P50       float64 `json:"p50_ms"` // the median latency at a fixed message rate
	P99       float64 `json:"p99_ms"`
	LocalP50  float64 `json:"local_p50_ms"`
	LocalP99  float64 `json:"local_p99_ms"`
	tally
}

func (r SubscriptionResult) String() string {
	return fmt.Sprintf("subscription: %s effects/s, %.2f × local jobs (%s/s); at the fixed rate p50 %.1f ms and p99 %.1f ms, local %.1f and %.1f; %s effects, %d duplicated",
		count(r.Rate), r.Ratio, count(r.LocalRate), r.P50, r.P99, r.LocalP50, r.LocalP99, count(float64(r.Effects)), r.Doubled)
}

// subscription runs a publisher's relay, and a subscriber's relay and worker, in this process.
func (l *lab) subscription(ctx context.Context, r *Report) error {
	publisher, err := tempdb.Create(ctx, l.database.Config, "", l.name+"_events")
	if err != nil {
		return err
	}
	l.later(publisher.Drop)
	events, jobs := streams.Default(), streams.Default()
	events.Name, events.Subjects, events.Retention = strings.ToUpper(l.name+"_events"), []string{l.name + "_events.>"}, jetstream.LimitsPolicy
	jobs.Name, jobs.Subjects = l.jobs.CachedInfo().Config.Name, l.jobs.CachedInfo().Config.Subjects
	l.later(func(ctx context.Context) error { return l.remove(ctx, events.Name) })
	origins := [2]origin{l.origin, {publisher.Config, l.name + "_events."}}
	configs := [2]outbox.RelayConfig{
		{Streams: []jetstream.StreamConfig{jobs}, Subscriptions: []outbox.Subscription{{Stream: events.Name, Subjects: events.Subjects}}},
		{Streams: []jetstream.StreamConfig{events}},
	}
	var handlers []inbox.Handler
	for _, o := range origins {
		handlers = append(handlers, inbox.SQLFunction(o.prefix+"work.>", "public.handle"), inbox.SQLFunction(o.prefix+"tell", "public.tell"))
	}
	return while(ctx, func(ctx context.Context) error {
		return together(ctx, 3, func(ctx context.Context, i int) error {
			if i == len(configs) {
				return l.runWorker(ctx, l.jobs, handlers...)
			}
			configs[i].APIPrefix = l.nats.APIPrefix()
			relay, err := outbox.NewRelay(origins[i].database.ConnConfig, l.dial, configs[i])
			if err != nil {
				return err
			}
			return relay.Run(ctx)
		})
	}, func(ctx context.Context) error { return l.compareOrigins(ctx, r, origins) })
}

// compareOrigins alternates between measuring local messages and events imported from the publisher.
func (l *lab) compareOrigins(ctx context.Context, report *Report, origins [2]origin) error {
	var tallies [2]tally
	var p50, p99 [2][]float64
	alternate := func(rounds int, measure func(i int) error) error {
		for n := range rounds * len(origins) {
			l.origin = origins[n%len(origins)]
			if err := measure(n % len(origins)); err != nil {
				return err
			}
		}
		return nil
	}
	if err := alternate(1, func(int) error { return l.saturateOnce(ctx, bulkLoad(100), "warm-up", &tally{}) }); err != nil {
		return err
	}
	// Latency is measured before throughput, because Postgres stays busy for a while after it has been saturated.
	err := alternate(l.Rounds, func(i int) error {
		came, _, _, err := l.openLoop(ctx)
		if err != nil {
			return err
		}
		// Exclude the first message of each producer's connection from the latencies.
		ms := values(came[min(producers, len(came)-1):])
		p50[i], p99[i] = append(p50[i], median(ms)), append(p99[i], quantile(ms, 0.99))
		return tallies[i].add(ctx, l, len(came))
	})
	if err != nil {
		return err
	}
	load := bulkLoad(l.Messages)
	err = alternate(l.Rounds, func(i int) error { return l.saturateOnce(ctx, load, []string{"local", "subscription"}[i], &tallies[i]) })
	if err != nil {
		return err
	}
	report.Results = append(report.Results, SubscriptionResult{
		Bench: "subscription", Rate: median(tallies[1].Rates), LocalRate: median(tallies[0].Rates), Ratio: median(ratios(tallies[1].Rates, tallies[0].Rates)),
		P50: median(p50[1]), P99: median(p99[1]), LocalP50: median(p50[0]), LocalP99: median(p99[0]), tally: tallies[1],
	})
	return nil
}

func (l *lab) saturateOnce(ctx context.Context, load SaturationResult, name string, t *tally) error {
	db, err := openPool(ctx, l.origin.database, load.Connections)
	if err != nil {
		return err
	}
	defer db.Close()
	_, err = l.produce(ctx, db, load, name, t)
	return err
}
