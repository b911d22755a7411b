package bench

import (
	"context"
	"errors"
	"fmt"

	"github.com/jetboxhq/jetbox/internal/host/process"
)

// UpResult compares three setups of jetbox up: the embedded NATS server, an external server, and an in-memory stream. All
// values are medians over the rounds.
type UpResult struct {
	Bench     string    `json:"bench"`
	Messages  int       `json:"messages"`
	Rate      float64   `json:"rate"`       // effects per second with the embedded server
	ApartRate float64   `json:"apart_rate"` // effects per second with an external server
	Ratio     float64   `json:"ratio"`
	Ratios    []float64 `json:"ratios"` // one value per round
	// These fields hold the results for the embedded server with an in-memory stream. The ratios are relative to Rate.
	MemoryRate   float64   `json:"memory_rate"`
	MemoryRatio  float64   `json:"memory_ratio"`
	MemoryRatios []float64 `json:"memory_ratios"`
	tally
}

func (r UpResult) String() string {
	return fmt.Sprintf("up: %s effects/s with embedded NATS, %.2f × the %s with external NATS (rounds %s); %s with the stream in memory, "+
		"%.2f × file storage (rounds %s); %d duplicated",
		count(r.Rate), r.Ratio, count(r.ApartRate), list(r.Ratios), count(r.MemoryRate), r.MemoryRatio, list(r.MemoryRatios), r.Doubled)
}

// setup is one way to run jetbox up.
type setup struct {
	name, storage string
	environ       []string
	tally
}

// up measures each setup in turn on the same database, once per round.
func (l *lab) up(ctx context.Context, report *Report) error {
	r := UpResult{Bench: "up", Messages: bulkLoad(l.Messages).Messages}
	inside := &setup{name: "embedded NATS", storage: "file"}
	apart := &setup{name: "external NATS", storage: "file", environ: l.natsVariables()}
	memory := &setup{name: "embedded NATS, in memory", storage: "memory"}
	for range l.Rounds {
		for _, s := range []*setup{apart, inside, memory} {
			if err := l.runUp(ctx, s); err != nil {
				return fmt.Errorf("%s: %w", s.name, err)
			}
		}
	}
	r.Effects, r.Doubled = inside.Effects+apart.Effects+memory.Effects, inside.Doubled+apart.Doubled+memory.Doubled
	r.Rate, r.ApartRate, r.MemoryRate = median(inside.Rates), median(apart.Rates), median(memory.Rates)
	r.Ratios, r.MemoryRatios = ratios(inside.Rates, apart.Rates), ratios(memory.Rates, inside.Rates)
	r.Ratio, r.MemoryRatio = median(r.Ratios), median(r.MemoryRatios)
	report.Results = append(report.Results, r)
	return nil
}

// startUp starts jetbox up with a SQL handler, and waits until it has processed one message.
func (l *lab) startUp(ctx context.Context, storage string, environ ...string) (*process.Process, error) {
	if err := l.exec(ctx, "enqueue first job", enqueueSQL, subject(l.jobs, "work.first"), l.payload(), 1); err != nil {
		return nil, err
	}
	handlers := fmt.Sprintf("worker: {handlers: [{subject: %q, sql: public.handle}]}\n", subject(l.jobs, "work.>"))
	up, err := l.startWith([]string{"up", "--data-dir", l.path("up-" + storage)}, storage, handlers, environ...)
	if err != nil {
		return nil, err
	}
	if err := l.awaitFirst(ctx, up); err != nil {
		return nil, errors.Join(err, stop(up))
	}
	return up, nil
}

// runUp measures the throughput of a new jetbox up process.
func (l *lab) runUp(ctx context.Context, s *setup) error {
	up, err := l.startUp(ctx, s.storage, s.environ...)
	if err != nil {
		return err
	}
	return errors.Join(l.saturateOnce(ctx, bulkLoad(l.Messages), "up, "+s.name, &s.tally), stop(up))
}
