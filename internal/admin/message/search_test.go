package message_test

import (
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/internal/admin/message"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
	"github.com/jetboxhq/jetbox/internal/tables/jobfilter"
)

func TestFilters_UseTheEnqueueTimeOfAStepWhoseIDIsOlder(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	testenv.Exec(t, db, `
		INSERT INTO jetbox.outbox (message_id, subject, payload, came_from) VALUES (jetbox.uuidv7_at(now() - interval '3 hours'), 'jobs.step', '1', jetbox.uuidv7());
		INSERT INTO jetbox.dead_letter (message_id, consumer, subject, payload, reason) SELECT message_id, 'worker', subject, payload, 'failed' FROM jetbox.outbox;
		INSERT INTO jetbox.outbox (message_id, subject, payload, resend) SELECT message_id, subject, payload, true FROM jetbox.outbox`)
	between := time.Now().Add(-time.Hour)
	for name, c := range map[string]struct {
		filter jobfilter.Filter
		want   int
	}{"all": {want: 1}, "since": {jobfilter.Filter{Since: between}, 1}, "until": {jobfilter.Filter{Until: between}, 0}} {
		found, err := message.Find(t.Context(), db, message.Search{Filter: c.filter, Limit: 10})
		if err != nil || len(found.Messages) != c.want || c.want > 0 && found.Messages[0].EnqueuedAt.Before(between) {
			t.Errorf("%s: listed %+v, %v, want %d recent jobs", name, found.Jobs(), err, c.want)
		}
		letters, err := deadletter.List(t.Context(), db, deadletter.Filter{Content: c.filter}, nil, 10)
		if err != nil || len(letters) != c.want {
			t.Errorf("%s: %d dead letters, %v, want %d", name, len(letters), err, c.want)
		}
	}
}
