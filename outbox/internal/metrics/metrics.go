// Package metrics defines the relay's Prometheus metrics and the queries behind them.
package metrics

import (
	"fmt"

	"github.com/prometheus/client_golang/prometheus"
)

// Relay holds the relay's metrics. Labels have low cardinality, and never contain an ID or a key.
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
	Retrying  prometheus.Gauge

	subscriptions subscriptions
}

// New returns metrics that are not registered yet.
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
		Active:    gauge("outbox_relay_active", "1 while this relay is the leader. The gauges of a standby relay are 0."),
		Published: counter("outbox_published_messages_total", "Number of messages that NATS has acknowledged and that are recorded in the ledger."),
		Dead:      counter("outbox_dead_messages_total", "Number of messages that the relay dead-lettered because no stream could accept them, or because no worker processed them within the inbox retention."),
		Failures: counters("outbox_publish_failures_total", "reason", "Number of failed publishes. The reason label is configuration (the "+
			"relay's log names the setting to correct), back_pressure (a stream is full or the server is busy), in_process (NATS is "+
			"still storing an earlier copy) or unknown (such as a timeout)."),
		Duration: doubling("outbox_publish_duration_seconds", "Time from sending a batch to NATS until its last acknowledgement.", 0.0005),
		Size:     doubling("outbox_batch_messages", "Number of messages per published batch.", 1),
		polls:    counters("outbox_poll_cycles_total", "result", "Number of times that the relay polled the outbox. The result label is empty, partial or full; full indicates a backlog."),
		wakeups:  counters("outbox_wakeups_total", "source", "Number of times that an idle relay woke up. The source label is notify (woken by a writer) or poll (woken by the timer)."),
		Rewinds: counter("outbox_rewinds_total",
			"Number of times that the relay rewound its ledger, for example after a Postgres failover or the deletion of a stream."),
		Resent: counter("outbox_resent_messages_total", "Number of messages that were republished because they were missing from a consumer's inbox."),
		pending: gauge("outbox_pending_messages",
			"Number of committed messages that the relay has not read yet. It is an estimate above 100,000 and while a backlog is being read."),
		oldest: gauge("outbox_oldest_pending_age_seconds", "Age of the oldest pending message, measured with the Postgres server's clock."),
		Waiting: prometheus.NewGaugeVec(prometheus.GaugeOpts{
			Name: "outbox_waiting_messages",
			Help: "Number of messages that are due but are waiting for their turn because of ordering, a limit or a unique key. " +
				"The subject label is the rule's pattern, or empty for unique keys. At most 100,000 are counted per subject, and none while " +
				"the relay is paused.",
		}, []string{"subject"}),
		Retrying: gauge("outbox_waiting_messages_for_retry",
			"Number of messages that are waiting in Postgres for their next attempt. At most 100,000 are counted."),
		subscriptions: newSubscriptions(),
	}
}

// Register registers the metrics with reg. It fails if reg already has a relay's metrics.
func (m *Relay) Register(reg prometheus.Registerer) error {
	if reg == nil {
		return nil
	}
	for _, c := range []prometheus.Collector{
		m.Active, m.Published, m.Dead, m.Failures, m.Duration, m.Size, m.polls, m.wakeups, m.Rewinds, m.Resent, m.pending, m.oldest, m.Waiting, m.Retrying,
		m.subscriptions.imported, m.subscriptions.lag, m.subscriptions.lagAge, m.subscriptions.hasGap, m.subscriptions.stalled,
	} {
		if err := reg.Register(c); err != nil {
			return fmt.Errorf("outbox: register metrics: %w", err)
		}
	}
	return nil
}

// Poll counts a poll that returned the given number of rows. overflow means that it found more than it could return.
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

// Wakeup counts a wake-up of the idle relay. rung means that a writer notified it.
func (m *Relay) Wakeup(rung bool) {
	source := "poll"
	if rung {
		source = "notify"
	}
	m.wakeups.WithLabelValues(source).Inc()
}
