package integration_test

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/jetboxhq/jetbox/internal/host/process"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestHTTPExample_PaysAndShipsEachOrderOnceAndInOrderWhileEverythingIsKilled(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	needPython(t)
	s := newShop(t, "http", python, "--version")
	s.payAndShipWhileKilled(strconv.Itoa(testenv.FreePort(t)), []string{python, filepath.Join(s.dir, "shop.py")})
}

// payAndShipWhileKilled places orders with the application that command starts, and kills the application, the worker and the
// relay three times each while they process the orders. The application also loses its connections to Postgres.
func (s *shop) payAndShipWhileKilled(port string, command []string) {
	const kills = 9
	orders := number("ORDERS", 1000)
	file, err := os.ReadFile(filepath.Join(s.dir, "jetbox.yaml"))
	if err != nil {
		s.t.Fatal(err)
	}
	s.write(strings.ReplaceAll(string(file), ":8000", ":"+port) + "  retry_delay: 100ms\nrelay: {lease: 1s}\n")
	secret := "JOBS_SECRET=whsec_" + base64.StdEncoding.EncodeToString([]byte("a secret that only this test uses"))
	s.env, s.lab.env = append(s.env, secret, "PORT="+port), append(s.lab.env, secret, "ACK_WAIT=2s")
	s.restart(s.relay)
	s.eventually(2, `SELECT count(*) FROM jetbox.subject`)
	app := s.run("app", command[0], command[1:]...)
	s.placeOrders("http://127.0.0.1:"+port, orders)

	victims := []*process.Process{app, s.start("worker", "worker", s.broker.URL()), s.relay}
	for i := range kills {
		effects := 2 * orders * (i + 1) / (kills + 2)
		s.finish("effects", func() int {
			return effects - s.count(`SELECT (SELECT count(*) FROM shop.payment) + (SELECT count(*) FROM shop.shipment)`)
		})
		victim := victims[i%len(victims)]
		if s.restart(victim); victim != app {
			s.exec(`SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = $1`, s.login.User.Username())
		}
	}
	s.finish("jobs", func() int { return 2*orders - s.count(`SELECT count(DISTINCT message_id) FROM jetbox.inbox`) })
	for _, table := range []string{"payment", "shipment"} {
		var got string
		s.scan(`SELECT format('%s of %s orders, %s out of order', count(*), count(DISTINCT order_id), count(*) FILTER (WHERE order_id < previous)) FROM (
			SELECT e.order_id, lag(e.order_id) OVER (PARTITION BY o.customer ORDER BY e.id) AS previous
			FROM shop.`+table+` e JOIN shop.orders o ON o.id = e.order_id) e`, &got)
		if want := fmt.Sprintf("%d of %[1]d orders, 0 out of order", orders); got != want {
			s.t.Errorf("shop.%s has %s, want %s", table, got, want)
		}
	}
}

func (s *shop) restart(p *process.Process) {
	s.t.Helper()
	if err := p.Kill(); err != nil {
		s.t.Fatal(err)
	}
	if err := p.Start(); err != nil {
		s.t.Fatal(err)
	}
}

// placeOrders waits for the application to start, and places n orders for ten customers, each of whom orders sequentially.
func (s *shop) placeOrders(address string, n int) {
	s.t.Helper()
	const customers = 10
	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: customers}}
	defer client.CloseIdleConnections()
	post := func(path, body string, want int) error {
		res, err := client.Post(address+path, "application/json", strings.NewReader(body))
		if err != nil {
			return err
		}
		defer res.Body.Close()
		if res.StatusCode != want {
			return fmt.Errorf("POST %s returned %s, want %d", path, res.Status, want)
		}
		return nil
	}
	testenv.Eventually(s.t, "the application to reject an unsigned job", func() bool { return post("/jobs/pay", `{"id": 1}`, http.StatusUnauthorized) == nil })
	var g errgroup.Group
	for customer := range customers {
		g.Go(func() (err error) {
			for i := customer; i < n && err == nil; i += customers {
				err = post("/orders", fmt.Sprintf(`{"customer": "c%d"}`, customer), http.StatusCreated)
			}
			return err
		})
	}
	if err := g.Wait(); err != nil {
		s.t.Fatal(err)
	}
}
