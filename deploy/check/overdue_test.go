package check

import (
	"slices"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
)

func TestAlerts_FireForJobsThatKeepFailing(t *testing.T) {
	rules := alerts(t)
	for _, tt := range []struct {
		name    string
		metrics map[string]float64
		want    bool
	}{
		{"a job has been failing for an hour", map[string]float64{"jetbox_oldest_overdue_job_age_seconds": 3600, "jetbox_unfinished_jobs": 151}, true},
		{"retries soon succeed", map[string]float64{"jetbox_oldest_overdue_job_age_seconds": 20, "jetbox_unfinished_jobs": 3, "outbox_waiting_messages_for_retry": 3}, false},
		{"only the relay is scraped", map[string]float64{"outbox_waiting_messages_for_retry": 151}, true},
	} {
		p := newPrometheus()
		p.last = time.Now()
		for name, value := range tt.metrics {
			p.add(labels.FromStrings("__name__", name), value)
		}
		if firing := p.fire(t, rules); slices.Contains(firing, "JetboxJobsAreOverdue") != tt.want {
			t.Errorf("%s: %v fire", tt.name, firing)
		}
	}
}
