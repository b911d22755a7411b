package embedded_test

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/embedded"
	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// BenchmarkQueues runs b.N jobs of a millisecond each, spread evenly over the queues of one process that has just
// started. Run it with -benchtime 40000x.
func BenchmarkQueues(b *testing.B) {
	for _, queues := range []int{4, 40} {
		b.Run(fmt.Sprint(queues), func(b *testing.B) {
			db := testenv.Database(b)
			testenv.Exec(b, db, `CREATE TABLE done (id uuid); CREATE FUNCTION work(m jetbox.message) RETURNS void LANGUAGE sql
				AS 'SELECT pg_sleep(0.001); INSERT INTO done VALUES (m.message_id)'`)
			cfg := embedded.Config{Dir: b.TempDir(), Logger: slog.New(slog.DiscardHandler)}
			cfg.Worker.Queues = map[string]inbox.Queue{}
			var handlers []inbox.Handler
			for i := range queues {
				name := fmt.Sprint("q", i)
				cfg.Worker.Queues[name] = inbox.Queue{}
				handlers = append(handlers, inbox.SQLFunction("jobs."+name, "public.work").InQueue(name))
			}
			app, err := embedded.New(db, cfg, handlers...)
			if err != nil {
				b.Fatal(err)
			}
			testenv.Start(b, app.Run)
			testenv.Eventually(b, "readiness", func() bool { return app.Ready(context.Background()) == nil })
			b.ResetTimer()
			testenv.Exec(b, db, `INSERT INTO jetbox.outbox (subject, payload) SELECT 'jobs.q' || i % $1, '1' FROM generate_series(1, $2) i`, queues, b.N)
			for testenv.Value[int](b, db, `SELECT count(*) FROM done`) < b.N {
				time.Sleep(50 * time.Millisecond)
			}
			b.StopTimer()
			b.ReportMetric(b.Elapsed().Seconds(), "seconds")
		})
	}
}
