package metrics

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// subscriptions holds the metrics of all subscriptions, by stream.
type subscriptions struct {
	imported                     *prometheus.CounterVec
	lag, lagAge, hasGap, stalled *prometheus.GaugeVec
}

func newSubscriptions() subscriptions {
	labels := []string{"stream"}
	gauge := func(name, help string) *prometheus.GaugeVec {
		return prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: name, Help: help}, labels)
	}
	return subscriptions{
		imported: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "outbox_subscription_events_total", Help: "Number of events that the subscription has read on its subjects, including duplicates.",
		}, labels),
		lag:     gauge("outbox_subscription_lag_messages", "Number of messages in the stream that the subscription has not read yet. Only the leader reports this."),
		lagAge:  gauge("outbox_subscription_lag_seconds", "How far the subscription is behind its stream. It also grows while the subscription is stopped."),
		hasGap:  gauge("outbox_subscription_gap", "1 while a subscription is stopped because events are missing from its stream."),
		stalled: gauge("outbox_subscription_stalled", "1 while a subscription has neither advanced nor reached the end of its stream for 10 seconds."),
	}
}

// Subscription holds the metrics of one subscription.
type Subscription struct {
	Imported prometheus.Counter
	Rejected prometheus.Counter // the events that have become dead letters
	subscriptions
	stream string
}

// Subscription returns the metrics of the subscription to stream.
func (m *Relay) Subscription(stream string) Subscription {
	return Subscription{m.subscriptions.imported.WithLabelValues(stream), m.Dead, m.subscriptions, stream}
}

// Progress is the measured state of a subscription.
type Progress struct {
	Lag                   uint64 // the number of unread messages
	Behind                time.Duration
	Reading, Stalled, Gap bool
}

// Measure updates the gauges.
func (s Subscription) Measure(p Progress) {
	number := map[bool]float64{true: 1}
	s.lag.WithLabelValues(s.stream).Set(float64(p.Lag))
	s.lagAge.WithLabelValues(s.stream).Set(p.Behind.Seconds())
	s.stalled.WithLabelValues(s.stream).Set(number[p.Stalled])
	// A gap that was found earlier must still be reported when the subscription stops for a different reason.
	if hasGap := s.hasGap.WithLabelValues(s.stream); p.Gap || p.Reading {
		hasGap.Set(number[p.Gap])
	}
}

// Remove removes the gauges when the relay is no longer the leader.
func (s Subscription) Remove() {
	for _, gauge := range []*prometheus.GaugeVec{s.lag, s.lagAge, s.hasGap, s.stalled} {
		gauge.DeleteLabelValues(s.stream)
	}
}
