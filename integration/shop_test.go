package integration_test

import (
	"os"
	"strconv"
	"strings"
	"testing"

	"github.com/jetboxhq/jetbox/internal/host/process"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// This runs examples/shop unchanged, on ports chosen by the test, while its workers are being killed.
func TestShop_EndsEachOrderOnceWhileWorkersDie(t *testing.T) {
	t.Parallel()
	const python = "/usr/bin/python3"
	if _, err := os.Stat(python); err != nil {
		without(t, "this machine lacks what examples/shop needs: %v", err)
	}
	l := newBareLab(t)
	broker, port := testenv.OwnNATS(t).URL(), strconv.Itoa(testenv.FreePort(t))
	read := func(name string) string {
		text, err := os.ReadFile("../examples/shop/" + name)
		if err != nil {
			t.Fatal(err)
		}
		return string(text)
	}
	l.exec(read("schema.sql"))
	l.write(strings.Replace(read("jetbox.yaml"), ":8090/", ":"+port+"/", 1))
	l.start("relay", "relay", broker)
	workers := []*process.Process{l.start("worker", "worker", broker), l.start("worker", "other", broker)}
	api := l.address(l.start("api", "api", broker))
	provider := &process.Process{Name: "provider", Executable: python, Args: []string{"../examples/shop/provider.py", port, api}, Env: os.Environ(), Log: l.dir + "/provider.log"}
	if err := provider.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := provider.Kill(); err != nil {
			t.Error(err)
		}
	})

	l.exec(`SELECT shop.place_order(p) FROM unnest('{tea,teapot,gold}'::text[]) p, generate_series(1, 20)`)
	l.exec(`INSERT INTO jetbox.outbox (subject, payload) VALUES ('jobs.bill', '{}')`)
	for kills := range 6 {
		testenv.Eventually(t, "more orders that have ended", func() bool {
			l.skipCrashDelays()
			return l.count(`SELECT count(*) FROM shop.orders WHERE state <> 'placed'`) >= 10*kills
		})
		if err := workers[kills%2].Kill(); err != nil {
			t.Fatal(err)
		}
		if err := workers[kills%2].Start(); err != nil {
			t.Fatal(err)
		}
	}
	(&shop{lab: l}).finish("orders, invoices and reports", func() int {
		return l.count(`SELECT (SELECT count(*) FROM shop.orders WHERE state NOT IN ('shipped', 'refunded', 'declined'))
			+ (SELECT 1000 - count(*) FROM shop.invoice) + (SELECT 1 - count(*) FROM shop.report)`)
	})
	l.eventually(20, `SELECT count(*) FROM shop.orders WHERE product = 'tea' AND state = 'shipped'`)
	l.eventually(20, `SELECT count(*) FROM shop.orders WHERE product = 'teapot' AND state = 'refunded'`)
	l.eventually(20, `SELECT count(*) FROM shop.orders WHERE product = 'gold' AND state = 'declined'`)
	l.eventually(1000, `SELECT invoices FROM shop.report UNION ALL SELECT 0 LIMIT 1`)
	for sql, want := range map[string]int{
		`SELECT stock FROM shop.product WHERE name = 'tea'`: 980,
		`SELECT count(*) FROM shop.invoice`:                 1000,
		`SELECT count(*) FROM shop.report`:                  1,
	} {
		if got := l.count(sql); got != want {
			t.Errorf("%s = %d, want %d", sql, got, want)
		}
	}
}
