package integration_test

import (
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"

	"github.com/jetboxhq/jetbox/internal/host/process"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/nats/natsserver"
)

// shop is one of the examples, in a folder and on servers of the test's own.
type shop struct {
	*lab
	broker *natsserver.Server
	relay  *process.Process
	dir    string
	login  *url.URL // of the example's role
	env    []string
}

// newShop copies an example, and has install do there what it needs.
func newShop(t *testing.T, example string, install ...string) *shop {
	t.Helper()
	dir := filepath.Join(t.TempDir(), example)
	if err := os.CopyFS(dir, os.DirFS("../examples/"+example)); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), install[0], install[1:]...)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		without(t, "this machine lacks what examples/%s needs: %s: %v\n%s", example, strings.Join(install, " "), err, out)
	}
	s := &shop{lab: newBareLab(t), broker: testenv.OwnNATS(t), dir: dir}
	schema, err := os.ReadFile(filepath.Join(dir, "schema.sql"))
	if err != nil {
		t.Fatal(err)
	}
	role := "jetbox_test_" + s.prefix // roles belong to the server, which other tests use too
	s.exec(regexp.MustCompile(`(ROLE|TO) shop\b`).ReplaceAllString(string(schema), "$1 "+role))
	t.Cleanup(func() { s.exec(fmt.Sprintf(`DROP OWNED BY %[1]s; DROP ROLE %[1]s`, role)) })
	u, err := url.Parse(s.url)
	if err != nil {
		t.Fatal(err)
	}
	u.Scheme, u.User = "postgresql", url.UserPassword(role, "shop") // SQLAlchemy knows no postgres://
	s.login = u
	s.env = append(os.Environ(), "DATABASE_URL="+u.String(), "NATS_URL="+s.broker.URL(), "PORT=0", "ACK_WAIT_MS=1000")
	s.relay = s.start("relay", "relay", s.broker.URL())
	return s
}

// without ends a test that needs a program which this machine lacks.
func without(t *testing.T, format string, args ...any) {
	t.Helper()
	if os.Getenv("CI") == "true" {
		t.Fatalf(format, args...)
	}
	t.Skipf(format, args...)
}

// run starts a program of the example.
func (s *shop) run(name, executable string, args ...string) *process.Process {
	s.t.Helper()
	p := &process.Process{Name: name, Executable: executable, Args: args, Env: s.env, Log: filepath.Join(s.dir, name+".log")}
	if err := p.Start(); err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() {
		if err := p.Stop(); err != nil {
			s.t.Error(err)
		}
		if s.t.Failed() {
			s.t.Log(p.Tail())
		}
	})
	return p
}

// post sends n orders to the address of an order service.
func (s *shop) post(address, product string, n int) {
	s.t.Helper()
	var g errgroup.Group
	g.SetLimit(8)
	for range n {
		g.Go(func() error {
			res, err := http.Post(address, "application/json", strings.NewReader(fmt.Sprintf(`{"product": %q}`, product)))
			if err != nil {
				return err
			}
			defer res.Body.Close()
			if res.StatusCode != http.StatusCreated && res.StatusCode != http.StatusAccepted {
				return fmt.Errorf("the order service answers %s", res.Status)
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		s.t.Fatal(err)
	}
}

// number is a variable of the environment, for longer runs.
func number(name string, otherwise int) int {
	if n, err := strconv.Atoi(os.Getenv(name)); err == nil {
		return n
	}
	return otherwise
}

// onceEach checks that each of n orders is shipped once, which took the last units.
func (s *shop) onceEach(n int) {
	s.t.Helper()
	var got string
	s.scan(`SELECT format('%s shipments of %s orders, %s units left', count(*), count(DISTINCT order_id), (SELECT sum(units) FROM shop.stock)) FROM shop.shipment`, &got)
	if want := fmt.Sprintf("%d shipments of %[1]d orders, 0 units left", n); got != want {
		s.t.Errorf("%s, want %s", got, want)
	}
}

// finish waits until nothing is left, for as long as there is any progress.
func (s *shop) finish(what string, left func() int) {
	s.t.Helper()
	for last := left(); last > 0; {
		before := last
		testenv.Eventually(s.t, fmt.Sprintf("fewer than %d %s", before, what), func() bool {
			s.skipCrashDelays()
			last = left()
			return last < before
		})
	}
}

// shipped waits until n orders are shipped.
func (s *shop) shipped(n int) {
	s.t.Helper()
	s.finish("orders to ship", func() int { return n - s.count(`SELECT count(*) FROM shop.shipment`) })
}

// settled waits until the relay has published everything and the consumer has nothing left.
func (s *shop) settled() {
	s.t.Helper()
	s.finish("messages to publish", func() int { return s.count(`SELECT count(*) FROM jetbox.outbox_status WHERE state = 'pending'`) })
	js, err := jetstream.New(testenv.Dial(s.t, s.broker.URL()))
	if err != nil {
		s.t.Fatal(err)
	}
	s.finish("messages to consume", func() int {
		c, err := js.Consumer(s.t.Context(), "JOBS", "shipping")
		if err != nil {
			s.t.Fatal(err)
		}
		return int(c.CachedInfo().NumPending) + c.CachedInfo().NumAckPending
	})
}
