package holdups

import (
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// maxLabelled is the number of subjects that get series of their own. The other subjects share the empty label.
const maxLabelled = 500

var (
	unfinishedDesc = prometheus.NewDesc("jetbox_unfinished_jobs",
		"Number of jobs that are waiting, running, retrying or dead, as in jetbox status. With a large backlog it is an estimate.", []string{"subject", "state"}, nil)
	overdueDesc = prometheus.NewDesc("jetbox_oldest_overdue_job_age_seconds",
		"How long the subject's oldest overdue job has been due or failing. It is 0 if no job is overdue, and while the subject or its queue is paused.", []string{"subject"}, nil)
	scheduleDesc = prometheus.NewDesc("jetbox_schedule_last_success_timestamp_seconds",
		"When a run of the schedule last succeeded, or 0 if none has.", []string{"schedule"}, nil)
)

// Success is the last success of a schedule.
type Success struct {
	Schedule string
	At       time.Time // the Unix epoch if no run has succeeded
}

const successesSQL = `SELECT name AS schedule, coalesce(jetbox.last_success(message_id, succeeded_at), 'epoch') AS at FROM jetbox.repeat ORDER BY name LIMIT $1`

// Describe implements [prometheus.Collector].
func (w *Watcher) Describe(descs chan<- *prometheus.Desc) {
	descs <- unfinishedDesc
	descs <- overdueDesc
	descs <- scheduleDesc
}

// Collect implements [prometheus.Collector]. It exports nothing while the facts cannot be read, because a collector's error would
// fail the whole scrape.
func (w *Watcher) Collect(metrics chan<- prometheus.Metric) {
	f, err := w.Facts(context.Background())
	if err != nil {
		w.Logger.Debug("could not read the metrics about jobs", "error", err)
		return
	}
	gauge := func(desc *prometheus.Desc, value float64, labels ...string) {
		metrics <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value, labels...)
	}
	totals, ages := map[string]Activity{}, map[string]time.Duration{}
	for i, a := range f.Activity {
		label := choose(i < maxLabelled, a.Subject, "")
		total := totals[label]
		total.Add(a)
		totals[label], ages[label] = total, max(ages[label], f.overdueAge(a))
	}
	for subject, a := range totals {
		for state, n := range map[string]int64{"waiting": a.Waiting, "running": a.Running, "retrying": a.Retrying, "dead": a.Dead} {
			gauge(unfinishedDesc, float64(n), subject, state)
		}
		gauge(overdueDesc, ages[subject].Seconds(), subject)
	}
	for _, s := range f.Successes {
		gauge(scheduleDesc, float64(s.At.Unix()), s.Schedule)
	}
}

// overdueAge returns how long a subject has had a job that is overdue or failing.
func (f Facts) overdueAge(a Activity) time.Duration {
	switch {
	case f.isPaused(f.locate(a)):
		return 0
	case a.Failing.Jobs > 0:
		return max(f.overdueFor(a.DueSince), f.At.Sub(a.Failing.Since))
	}
	return f.overdueFor(a.DueSince)
}
