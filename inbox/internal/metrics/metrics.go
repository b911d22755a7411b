// Package metrics defines the worker's Prometheus metrics, and counts its jobs for the history.
package metrics

import (
	"errors"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/internal/job/uuidv7"
)

// Metrics holds a worker's metrics. The consumer and the stream are constant labels. The subject label is the handler's
// pattern, which keeps its cardinality low.
type Metrics struct {
	Pending, AckPending    prometheus.Gauge
	Rollbacks, AckFailures prometheus.Counter
	History                History

	processed           *prometheus.CounterVec
	endToEnd            *prometheus.HistogramVec
	duration, batchSize prometheus.Histogram
	inFlight            prometheus.Gauge
	redeliveries        prometheus.Counter
}

// New registers the metrics of a consumer's worker. If to is nil, the metrics are not exported.
func New(to prometheus.Registerer, stream, consumer string) (*Metrics, error) {
	counter := func(name, help string) prometheus.Counter {
		return prometheus.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
	}
	gauge := func(name, help string) prometheus.Gauge {
		return prometheus.NewGauge(prometheus.GaugeOpts{Name: name, Help: help})
	}
	doubling := func(name, help string, first float64, n int) prometheus.HistogramOpts {
		return prometheus.HistogramOpts{Name: name, Help: help, Buckets: prometheus.ExponentialBuckets(first, 2, n)}
	}
	m := &Metrics{
		processed: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "inbox_processed_messages_total",
			Help: "Number of finished deliveries. The outcome label is committed, duplicate (already done), retry (failed), dead, expired, or " +
				"returned (the worker was stopping, or Postgres was unavailable). The subject label is the handler's pattern, or empty if no " +
				"handler matches.",
		}, []string{"subject", "outcome"}),
		duration: prometheus.NewHistogram(doubling("inbox_process_duration_seconds",
			"Time from the start of a transaction's handlers to its commit.", 0.001, 16)),
		batchSize: prometheus.NewHistogram(doubling("inbox_batch_messages",
			"Number of messages committed per transaction.", 1, 11)),
		endToEnd: prometheus.NewHistogramVec(doubling("inbox_end_to_end_seconds",
			"Time from a message's INSERT (the timestamp in its UUIDv7) to the commit of its effects. Clock skew between Postgres "+
				"and the worker affects it.", 0.001, 20), []string{"subject"}),
		inFlight:     gauge("inbox_in_flight_messages", "Deliveries in progress in this worker."),
		redeliveries: counter("inbox_redeliveries_total", "Number of deliveries that were not the message's first delivery."),
		Rollbacks: counter("inbox_batch_rollbacks_total", "Number of failed transactions. Their messages were run again with "+
			"savepoints or in separate transactions."),
		AckFailures: counter("inbox_ack_failures_total", "Number of acknowledgements that could not be sent. NATS redelivers these messages."),
		// These names match the ones in prometheus-nats-exporter.
		Pending: gauge("jetstream_consumer_num_pending", "Number of messages that NATS has not yet delivered to the consumer. "+
			"All workers of a consumer report the same value, so aggregate with max."),
		AckPending: gauge("jetstream_consumer_num_ack_pending", "Number of messages that NATS has delivered, and that are not "+
			"acknowledged yet. All workers of a consumer report the same value, so aggregate with max."),
	}
	reg := prometheus.WrapRegistererWith(prometheus.Labels{"stream": stream, "consumer": consumer}, to)
	var errs []error
	for _, c := range []prometheus.Collector{
		m.processed, m.duration, m.batchSize, m.endToEnd, m.inFlight, m.redeliveries, m.Rollbacks, m.AckFailures, m.Pending, m.AckPending,
	} {
		errs = append(errs, reg.Register(c))
	}
	return m, errors.Join(errs...)
}

// Arrived counts a delivery as in flight.
func (m *Metrics) Arrived(d *delivery.Delivery) {
	m.inFlight.Inc()
	if d.Redelivered() {
		m.redeliveries.Inc()
	}
}

// Settled records the outcome of a delivery.
func (m *Metrics) Settled(d *delivery.Delivery, outcome string) {
	m.inFlight.Dec()
	m.processed.WithLabelValues(d.Handler.Label(), outcome).Inc()
}

// Committed records the size and duration of a committed transaction, and the latency of its messages.
func (m *Metrics) Committed(ds []*delivery.Delivery, took time.Duration) {
	if len(ds) == 0 {
		return
	}
	m.duration.Observe(took.Seconds())
	m.batchSize.Observe(float64(len(ds)))
	for _, d := range ds {
		if at, ok := uuidv7.Time(d.Env.ID); ok {
			m.endToEnd.WithLabelValues(d.Handler.Label()).Observe(max(time.Since(at), 0).Seconds())
		}
	}
}
