package metrics

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// subscriptions holds the metrics of all subscriptions, by stream.
type subscriptions struct {
	imported            *prometheus.CounterVec
	lag, lagAge, hasGap *prometheus.GaugeVec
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
		lag:    gauge("outbox_subscription_lag_messages", "Number of messages in the stream that the subscription has not read yet. Only the leader reports this."),
		lagAge: gauge("outbox_subscription_lag_seconds", "How far the subscription is behind its stream. It also grows while the subscription is stopped."),
		hasGap: gauge("outbox_subscription_gap", "1 while a subscription is stopped because events are missing from its stream."),
	}
}

// Subscription holds the metrics of one subscription.
type Subscription struct {
	relay  *Relay
	stream string
}

// Subscription returns the metrics of the subscription to stream.
func (m *Relay) Subscription(stream string) Subscription { return Subscription{m, stream} }

// Imported adds events to the counter and updates the gauges. lag is the number of unread messages, and the argument
// "stored" is the time at which NATS stored the last message that was read.
func (s Subscription) Imported(events int, lag uint64, stored *time.Time) {
	m, age := s.relay.subscriptions, 0.0
	if lag > 0 && stored != nil {
		age = max(0, time.Since(*stored).Seconds())
	}
	m.imported.WithLabelValues(s.stream).Add(float64(events))
	m.lag.WithLabelValues(s.stream).Set(float64(lag))
	m.lagAge.WithLabelValues(s.stream).Set(age)
	m.hasGap.WithLabelValues(s.stream).Set(0)
}

// Rejected counts an event that has become a dead letter.
func (s Subscription) Rejected() { s.relay.Dead.Inc() }

// Stopped notes that the subscription has not been up to date since the given time.
func (s Subscription) Stopped(gap bool, lag uint64, since time.Time) {
	m := s.relay.subscriptions
	m.lag.WithLabelValues(s.stream).Set(float64(lag))
	m.lagAge.WithLabelValues(s.stream).Set(max(0, time.Since(since).Seconds()))
	// Create the gap gauge if it does not exist, but do not reset it. A gap that was found earlier must still be reported
	// when the subscription stops for a different reason.
	hasGap := m.hasGap.WithLabelValues(s.stream)
	if gap {
		hasGap.Set(1)
	}
}

// Remove removes the gauges when the relay is no longer the leader.
func (s Subscription) Remove() {
	m := s.relay.subscriptions
	for _, gauge := range []*prometheus.GaugeVec{m.lag, m.lagAge, m.hasGap} {
		gauge.DeleteLabelValues(s.stream)
	}
}
