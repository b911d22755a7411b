// Package metrics has the relay's instruments, and what they ask the database.
package metrics

import (
	"fmt"

	"github.com/prometheus/client_golang/prometheus"
)

// Relay are the relay's instruments. Labels are few and never an ID or a key.
type Relay struct {
	Active    prometheus.Gauge
	Published prometheus.Counter
	Dead      prometheus.Counter
	Failures  *prometheus.CounterVec
	Duration  prometheus.Histogram
	Size      prometheus.Histogram
	polls     *prometheus.CounterVec
	wakeups   *prometheus.CounterVec
	Rewinds   prometheus.Counter
	Resent    prometheus.Counter
	pending   prometheus.Gauge
	oldest    prometheus.Gauge
	Waiting   *prometheus.GaugeVec

	subscriptions subscriptions
}

// New returns instruments that no registry has yet.
func New() *Relay {
	counter := func(name, help string) prometheus.Counter {
		return prometheus.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
	}
	counters := func(name, label, help string) *prometheus.CounterVec {
		return prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, []string{label})
	}
	gauge := func(name, help string) prometheus.Gauge {
		return prometheus.NewGauge(prometheus.GaugeOpts{Name: name, Help: help})
	}
	doubling := func(name, help string, first float64) prometheus.Histogram {
		return prometheus.NewHistogram(prometheus.HistogramOpts{Name: name, Help: help, Buckets: prometheus.ExponentialBuckets(first, 2, 14)})
	}
	return &Relay{
		Active:    gauge("outbox_relay_active", "1 while this relay publishes. The gauges of a standby relay are 0."),
		Published: counter("outbox_published_messages_total", "Messages that NATS acknowledged and the ledger records."),
		Dead:      counter("outbox_dead_messages_total", "Dead letters of the relay: messages that no stream could accept, or that no worker processed within the retention of the inbox."),
		Failures: counters("outbox_publish_failures_total", "reason", "Failed publishes. reason is configuration (the relay's log names the setting to correct), "+
			"back_pressure (a stream is full or the server is busy), in_process (NATS still stores an earlier copy) or unknown (such as no answer)."),
		Duration: doubling("outbox_publish_duration_seconds", "From sending a batch to NATS to its last acknowledgement.", 0.0005),
		Size:     doubling("outbox_batch_messages", "Messages in a published batch.", 1),
		polls:    counters("outbox_poll_cycles_total", "result", "Polls of the outbox. result is empty, partial, or full, which means a backlog."),
		wakeups:  counters("outbox_wakeups_total", "source", "Wake-ups of an idle relay. source is notify (by a writer) or poll (by the timer)."),
		Rewinds: counter("outbox_rewinds_total",
			"Times that the relay went back in its ledger, as after a failover of Postgres or when a stream was deleted."),
		Resent: counter("outbox_resent_messages_total", "Messages published again because a consumer's inbox lacked them."),
		pending: gauge("outbox_pending_messages",
			"Committed messages that are not yet published. An estimate above 100,000, and while a backlog is read."),
		oldest: gauge("outbox_oldest_pending_age_seconds", "Age of the oldest pending message, by the clock of Postgres."),
		Waiting: prometheus.NewGaugeVec(prometheus.GaugeOpts{
			Name: "outbox_waiting_messages",
			Help: "Messages that are due and wait for their turn, because of order, a limit or a unique key. " +
				"subject is the pattern of the rule, and empty for unique keys. At most 100,000 of each are counted, and none in a pause.",
		}, []string{"subject"}),
		subscriptions: newSubscriptions(),
	}
}

// Register fails where a registry has a relay's metrics already.
func (m *Relay) Register(reg prometheus.Registerer) error {
	if reg == nil {
		return nil
	}
	for _, c := range []prometheus.Collector{
		m.Active, m.Published, m.Dead, m.Failures, m.Duration, m.Size, m.polls, m.wakeups, m.Rewinds, m.Resent, m.pending, m.oldest, m.Waiting,
		m.subscriptions.imported, m.subscriptions.lag, m.subscriptions.lagAge, m.subscriptions.hasGap,
	} {
		if err := reg.Register(c); err != nil {
			return fmt.Errorf("outbox: register metrics: %w", err)
		}
	}
	return nil
}

// Poll counts a poll that found so many rows, or more than it may return.
func (m *Relay) Poll(rows int, overflow bool) {
	result := "partial"
	switch {
	case overflow:
		result = "full"
	case rows == 0:
		result = "empty"
	}
	m.polls.WithLabelValues(result).Inc()
}

// Wakeup counts the end of a sleep. If rung, a writer has ended it.
func (m *Relay) Wakeup(rung bool) {
	source := "poll"
	if rung {
		source = "notify"
	}
	m.wakeups.WithLabelValues(source).Inc()
}
