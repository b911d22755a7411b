package check

import (
	"slices"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
)

// prometheus-nats-exporter exports metrics with the same names as the metrics of jetbox's workers. It does so for all
// consumers, even if no worker is running.
func TestAlerts_HoldBesideTheExporterOfNATS(t *testing.T) {
	rules := alerts(t)
	for _, tt := range []struct {
		name             string
		worker, exporter bool
		want             []string
	}{
		{"no worker", false, false, []string{"JetboxNoWorker"}},
		{"no worker, with the exporter", false, true, []string{"JetboxNoWorker"}},
		{"a busy worker", true, false, nil},
		{"a busy worker, with the exporter", true, true, nil},
	} {
		p := newPrometheus()
		start := time.Now().Add(-15 * time.Minute)
		waiting := func(n float64, of ...string) {
			for _, name := range []string{"jetstream_consumer_num_pending", "jetstream_consumer_num_ack_pending"} {
				p.add(labels.FromStrings(append([]string{"__name__", name}, of...)...), n)
			}
		}
		for i := range 61 {
			p.last = start.Add(time.Duration(i) * 15 * time.Second)
			p.add(labels.FromStrings("__name__", "outbox_relay_active", "job", "jetbox"), 1)
			if tt.worker {
				own := []string{"stream", "JOBS", "consumer", "worker", "job", "jetbox"}
				waiting(10, own...)
				p.add(labels.FromStrings(append([]string{"__name__", "inbox_processed_messages_total", "subject", "jobs.a", "outcome", "committed"}, own...)...), float64(1000*i))
			}
			if tt.exporter {
				for _, consumer := range []string{"worker", "other"} {
					waiting(5000, "stream_name", "JOBS", "consumer_name", consumer, "account", "$G", "job", "nats", "is_consumer_leader", "true")
				}
			}
		}
		if firing := p.fire(t, rules); !slices.Equal(firing, tt.want) {
			t.Errorf("%s: %v fire, want %v", tt.name, firing, tt.want)
		}
	}
}
