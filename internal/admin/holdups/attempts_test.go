package holdups_test

import (
	"fmt"
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
)

func TestFailing_IsForAllJobsIfFiveHaveBegunToFailSinceTheLastSuccess(t *testing.T) {
	t.Parallel()
	finish := func(subject, ago, cancelled string) string {
		return fmt.Sprintf(`INSERT INTO jetbox.inbox (message_id, consumer, day, subject, processed_at, cancelled)
			SELECT id, 'worker', jetbox.inbox_day(id), '%s', now() - interval '%s', %s FROM jetbox.uuidv7() id;`, subject, ago, cancelled)
	}
	record := func(handler, ago string) string {
		return fmt.Sprintf(`INSERT INTO jetbox.history (at, seconds, handler, done, failed, dead, backlog, times)
			VALUES (now() - interval '%s', 60, '%s', 1, 0, 0, 0, '{}');`, ago, handler)
	}
	const declare = `INSERT INTO jetbox.worker_handlers (worker, consumer, subjects, fallback, known) VALUES (gen_random_uuid(), 'worker', '', false, '{>, jobs.*}');`
	for name, tt := range map[string]struct {
		change string
		want   bool
	}{
		"no job has ever succeeded":         {`SELECT`, true},
		"only four jobs are failing":        {`DELETE FROM jetbox.failed_attempt WHERE message_id = (SELECT message_id FROM jetbox.outbox LIMIT 1)`, false},
		"the handler is busy":               {`UPDATE jetbox.failed_attempt SET kind = 'deferred'`, false},
		"a success came before":             {finish("jobs.a", "10 min 10 s", "NULL") + record("jobs.a", "10 min 30 s"), true},
		"a success came between attempts":   {finish("jobs.a", "5 min", "NULL"), false},
		"a job was cancelled":               {finish("jobs.a", "5 min", "true"), true},
		"another handler has succeeded":     {finish("jobs.b", "5 min", "NULL") + record("jobs.b", "5 min"), true},
		"the history has an older success":  {record("jobs.a", "12 min"), true},
		"the history has a newer success":   {record("jobs.a", "5 min"), false},
		"the history leaves the order open": {record("jobs.a", "10 min 30 s"), false},
		"its pattern has succeeded":         {declare + record("jobs.*", "5 min"), false},
		"a wider pattern has succeeded":     {declare + record(">", "5 min"), true},
		"another job has long been failing": {finish("jobs.a", "20 min", "NULL") + `INSERT INTO jetbox.failed_attempt (message_id, consumer, job_subject, attempt, error, failed_at, retry_at)
			VALUES (jetbox.uuidv7(), 'worker', 'jobs.a', 1, 'bad data', now() - interval '30 min', now() + interval '1 hour')`, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := &lab{t: t, db: testenv.Database(t), broker: testenv.OwnNATS(t), stream: streams.Default()}
			l.enqueue("jobs.a", 5)
			l.exec(`INSERT INTO jetbox.failed_attempt (message_id, consumer, job_subject, attempt, error, failed_at, retry_at)
				SELECT message_id, 'worker', subject, n, 'no paper', now() - (2 - n) * interval '10 min', now() + (n - 1) * interval '1 hour'
				FROM jetbox.outbox, generate_series(1, 2) n`)
			l.exec(tt.change)
			if a := l.facts().Activity[0]; a.Failing.Jobs == 0 || a.Failing.ForAll != tt.want {
				t.Errorf("failing = %+v, want ForAll to be %v", a.Failing, tt.want)
			}
		})
	}
}
