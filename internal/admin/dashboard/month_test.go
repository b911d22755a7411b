package dashboard_test

import (
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os/exec"
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// monthSQL fills the history as if each of 200 handlers had run jobs in every minute of the last 30 days. In a minute, the slowest job of
// a handler takes up to 64 times as long as the fastest one. In longer periods, that factor is 1,000.
const monthSQL = `
WITH shape AS MATERIALIZED (
	SELECT n, seconds, CASE n WHEN 0 THEN '' ELSE 'jobs.billing.task-' || n END AS handler,
		array_fill(NULL::real, ARRAY[2 * (2 + n % 7)]) || array_fill(seconds::real, ARRAY[2 * CASE seconds WHEN 60 THEN 6 ELSE 10 END]) AS times
	FROM generate_series(0, 200) n, unnest('{60,3600,86400}'::int[]) seconds)
INSERT INTO jetbox.history (at, seconds, handler, done, failed, dead, backlog, times)
SELECT at, seconds, handler, 6 * seconds, n % 5, n % 2, n, times
FROM (VALUES (60, 2880), (3600, 726), (86400, 30)) AS p (seconds, periods) JOIN shape USING (seconds),
	LATERAL (SELECT date_bin(seconds * interval '1 second', now(), 'epoch') - generate_series(0, periods) * seconds * interval '1 second' AS at) t
ORDER BY at, seconds, n`

// BenchmarkHistory measures the pages, the API and jetbox stats with a full history. docs/performance.md has the results.
func BenchmarkHistory(b *testing.B) {
	i := install(b)
	i.exec(`SET statement_timeout = 0; ` + monthSQL + `; ANALYZE jetbox.history`)
	megabytes := query[float64](i, `SELECT pg_total_relation_size('jetbox.history') / 1e6`)
	for _, path := range []string{
		"", "history?period=hour", "history?period=day", "history?period=week", "history?period=month",
		"history?period=day&handler=jobs.billing.task-7", "history?period=month&handler=jobs.billing.task-7", "stats?since=30d",
	} {
		b.Run("GET /"+path, func(b *testing.B) {
			for b.Loop() {
				i.pages.ForgetTimelines()
				answer, err := http.Get(i.url + "/" + path)
				if err != nil {
					b.Fatal(err)
				}
				_, err = io.Copy(io.Discard, answer.Body)
				if closing := answer.Body.Close(); err != nil || closing != nil || answer.StatusCode != http.StatusOK {
					b.Fatal(answer.Status, err, closing)
				}
			}
			b.ReportMetric(megabytes, "MB-stored")
		})
	}
	jetbox, c := testenv.Jetbox(b), i.db.Config().ConnConfig
	database := url.URL{Scheme: "postgres", User: url.UserPassword(c.User, c.Password), Host: fmt.Sprint(c.Host, ":", c.Port), Path: c.Database, RawQuery: "sslmode=disable"}
	for _, since := range []string{"24h", "30d"} {
		b.Run("jetbox stats --since "+since, func(b *testing.B) {
			for b.Loop() {
				stats := exec.CommandContext(b.Context(), jetbox, "stats", "--since", since)
				stats.Env = []string{"DATABASE_URL=" + database.String()}
				if out, err := stats.CombinedOutput(); err != nil {
					b.Fatalf("%v: %s", err, out)
				}
			}
		})
	}
}
