package holdups_test

import (
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
)

func TestWatcher_ExportsFailingJobsAndTheLastSuccessOfASchedule(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	l := &lab{t: t, db: testenv.Database(t), broker: testenv.OwnNATS(t), stream: streams.Default()}
	l.relay()
	stop := l.worker(free)
	l.exec(`SELECT jetbox.every('nightly', '@yearly', 'jobs.a', '1')`)
	l.exec(`SELECT jetbox.run_now('nightly')`)
	testenv.Eventually(t, "the first run", func() bool { return testenv.Value[bool](t, l.db, `SELECT EXISTS (TABLE jetbox.inbox)`) })
	succeeded := testenv.Value[time.Time](t, l.db, `SELECT processed_at FROM jetbox.inbox`)
	stop()
	l.worker(func() error { return inbox.RetryAfter(time.Hour, errors.New("no paper")) })
	l.exec(`SELECT jetbox.run_now('nightly')`)

	w := &holdups.Watcher{DB: l.db, Dial: l.dial, Streams: []jetstream.StreamConfig{l.stream}, Logger: slog.New(slog.DiscardHandler)}
	l.start(w.Run)
	reg := prometheus.NewRegistry()
	l.must(reg.Register(w))
	got := map[string]float64{}
	testenv.Eventually(t, "the job to count as retrying", func() bool {
		families, err := reg.Gather()
		l.must(err)
		for _, f := range families {
			for _, m := range f.GetMetric() {
				name := f.GetName()
				for _, label := range m.GetLabel() {
					name += " " + label.GetValue()
				}
				got[name] = m.GetGauge().GetValue()
			}
		}
		return got["jetbox_unfinished_jobs retrying jobs.a"] == 1 && got["jetbox_oldest_overdue_job_age_seconds jobs.a"] > 0
	})
	if got["jetbox_schedule_last_success_timestamp_seconds nightly"] != float64(succeeded.Unix()) {
		t.Errorf("metrics = %v, want the success at %d", got, succeeded.Unix())
	}
}
