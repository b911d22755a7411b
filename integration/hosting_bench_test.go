package integration_test

import (
	"flag"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

var routeRounds = flag.Int("route-rounds", 0, "compare the direct route to the leader with the one through Postgres, in this many rounds")

// TestRoutes_ThroughPostgresCostsLittle is a benchmark. It alternates between four replicas that reach each other and four that do
// not. A trivial SQL handler and payloads of 1 kB make the route matter as much as possible.
func TestRoutes_ThroughPostgresCostsLittle(t *testing.T) {
	if *routeRounds == 0 {
		t.Skip("not a check: run this benchmark on a quiet machine, with -v -route-rounds 5")
	}
	rates, p99s := map[string][]float64{}, map[string][]float64{}
	routes := []string{"direct", "postgres"}
	for range *routeRounds {
		for _, route := range routes {
			ok := t.Run(route, func(t *testing.T) {
				l := startFourReplicas(t, route)
				l.burstRate(2000) // warms up the connections
				p99, rate := l.commitP99(), l.burstRate(20_000)
				rates[route], p99s[route] = append(rates[route], rate), append(p99s[route], p99)
				t.Logf("%.0f jobs/s, %d%% on followers, commit p99 %.2f ms",
					rate, l.count(`SELECT 100 * count(*) FILTER (WHERE replica <> '0') / count(*) FROM effect`), p99)
			})
			if !ok {
				return
			}
		}
		slices.Reverse(routes)
	}
	compare := func(what string, values map[string][]float64) float64 {
		tunneled, direct := percentile(values["postgres"], 50), percentile(values["direct"], 50)
		t.Logf("median %s: %.2f through Postgres, %.2f direct, ratio %.2f", what, tunneled, direct, tunneled/direct)
		return tunneled / direct
	}
	if rate, p99 := compare("jobs/s", rates), compare("commit p99 in ms", p99s); rate < 0.5 || p99 > 1.5 {
		t.Error("want at least half the rate, and at most 1.5 times the p99")
	}
}

func percentile(values []float64, percent int) float64 {
	return slices.Sorted(slices.Values(values))[len(values)*percent/100]
}

func startFourReplicas(t *testing.T, route string) *lab {
	l := newDefaultPostgresLab(t)
	l.exec(`CREATE TABLE effect (replica text DEFAULT current_setting('application_name'));
		CREATE FUNCTION work(m jetbox.message) RETURNS void LANGUAGE sql AS 'INSERT INTO effect DEFAULT VALUES'`)
	l.write(`worker: {handlers: [{subject: jobs.x, sql: public.work}]}`)
	for i := range 4 {
		address := testenv.UnreachableAddress(t)
		if route == "direct" {
			address = fmt.Sprint("127.0.0.1:", testenv.FreePort(t))
		}
		l.env = []string{fmt.Sprint("PGAPPNAME=", i)}
		l.startAdvertising(fmt.Sprint("replica-", i), address)
		l.eventually(1, routesSQL, "local")
	}
	l.eventually(3, routesSQL, route)
	return l
}

const kilobyteJobsSQL = `INSERT INTO jetbox.outbox (subject, payload) SELECT 'jobs.x', to_json(repeat('x', 1000)) FROM generate_series(1, $1)`

// burstRate returns how many jobs per second are finished after n have been committed together.
func (l *lab) burstRate(n int) float64 {
	before := l.count(`SELECT count(*) FROM jetbox.outbox`)
	l.eventually(before, `SELECT count(*) FROM effect`)
	l.exec(kilobyteJobsSQL, n)
	began := time.Now()
	testenv.Eventually(l.t, "the end of the burst", func() bool {
		time.Sleep(40 * time.Millisecond) // frequent polls would compete for the CPU
		return l.count(`SELECT count(*) FROM effect`) == before+n
	})
	return float64(n) / time.Since(began).Seconds()
}

// commitP99 enqueues 500 jobs per second for five seconds, and returns the 99th percentile of a transaction's duration in milliseconds.
func (l *lab) commitP99() float64 {
	took := make([]float64, 2500)
	var all sync.WaitGroup
	start := time.Now()
	for i := range took {
		time.Sleep(time.Until(start.Add(time.Duration(i) * time.Second / 500)))
		all.Go(func() {
			began := time.Now()
			if _, err := l.db.Exec(l.t.Context(), kilobyteJobsSQL, 1); err != nil {
				l.t.Error(err)
			}
			took[i] = 1000 * time.Since(began).Seconds()
		})
	}
	all.Wait()
	return percentile(took, 99)
}
