package integration_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/host/process"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func newNodeShop(t *testing.T) *shop {
	t.Helper()
	return newShop(t, "node", "npm", "ci", "--no-audit", "--no-fund")
}

// node starts a file of the example.
func (s *shop) node(file, name string) *process.Process {
	s.t.Helper()
	return s.run(name, "node", filepath.Join(s.dir, file))
}

// order places n orders with the order service.
func (s *shop) order(product string, n int) {
	s.t.Helper()
	service := s.node("orders.js", "orders-"+product)
	port := ""
	testenv.Eventually(s.t, "the order service", func() bool {
		_, port, _ = strings.Cut(service.Tail(), "listening on ")
		return port != ""
	})
	s.post("http://127.0.0.1:"+strings.TrimSpace(port), product, n)
}

// ORDERS=5000 KILLS=50 go test ./integration -run TestNode_ShipsEachOrderOnce
func TestNode_ShipsEachOrderOnceWhileItIsKilledAndAllIsReplayed(t *testing.T) {
	t.Parallel()
	s := newNodeShop(t)
	orders, kills := number("ORDERS", 300), number("KILLS", 6)
	s.exec(`INSERT INTO shop.stock VALUES ('tea', $1)`, orders)
	s.order("tea", orders)
	consumers := []*process.Process{s.node("consumer.js", "consumer-0"), s.node("consumer.js", "consumer-1")}
	for i := range kills {
		if i == kills/2 {
			s.verb("replay", "--from-id", "1", "--yes")
		}
		s.shipped(orders * (i + 1) / (kills + 1))
		time.Sleep(rand.N(10 * time.Millisecond)) // anywhere between two steps
		c := consumers[i%2]
		if err := c.Kill(); err != nil {
			t.Fatal(err)
		}
		if err := c.Start(); err != nil {
			t.Fatal(err)
		}
	}
	s.shipped(orders)
	s.verb("replay", "--from-id", "1", "--yes")
	s.settled()
	s.onceEach(orders)
}

func TestNode_GivesBackWhatItHasFetchedWhenItEnds(t *testing.T) {
	t.Parallel()
	s := newNodeShop(t)
	const orders = 50
	s.exec(`INSERT INTO shop.stock VALUES ('tea', $1)`, orders)
	busy, err := s.db.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := busy.Exec(t.Context(), `SELECT FROM shop.stock FOR UPDATE`); err != nil { // the first order waits for this
		t.Fatal(err)
	}
	s.env = append(s.env, "ACK_WAIT_MS=600000") // longer than this test waits for anything
	consumer := s.node("consumer.js", "consumer-0")
	s.consumer("a request for messages", func(c *jetstream.ConsumerInfo) bool { return c.NumWaiting == 1 })
	nc := testenv.Dial(t, s.broker.URL())
	for i := range orders { // by another program, which gives them no ID
		if err := nc.Publish("jobs.order.placed", fmt.Appendf(nil, `{"id": %d, "product": "tea"}`, i)); err != nil {
			t.Fatal(err)
		}
		s.consumer("the order", func(c *jetstream.ConsumerInfo) bool { return c.NumAckPending == i+1 })
	}
	ended := make(chan error, 1)
	go func() { ended <- consumer.Stop() }()
	s.consumer("no request for messages", func(c *jetstream.ConsumerInfo) bool { return c.NumWaiting == 0 })
	if err := errors.Join(busy.Rollback(t.Context()), <-ended); err != nil {
		t.Fatal(err)
	}
	if left := orders - s.count(`SELECT count(*) FROM shop.shipment`); left == 0 {
		t.Error("the consumer had fetched nothing ahead")
	}
	s.node("consumer.js", "consumer-1")
	s.shipped(orders)
	s.onceEach(orders)
}

func TestNode_RefusesTheNATSInsideJetboxUp(t *testing.T) {
	t.Parallel()
	s := newNodeShop(t)
	testenv.Eventually(t, "the relay to become the leader", func() bool { return s.count(`SELECT epoch FROM jetbox.relay_lease`) > 0 })
	// The epoch is ahead of the lease, so that the shop's relay does not withdraw the announcement.
	s.exec(`INSERT INTO jetbox.broker (epoch, owner, url, token) VALUES (1000000, 'up', $1, '')`, s.broker.URL())
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	consumer := exec.CommandContext(ctx, "node", filepath.Join(s.dir, "consumer.js"))
	consumer.Env = s.env
	if out, err := consumer.CombinedOutput(); err == nil || !strings.Contains(string(out), "Start an external NATS server") {
		t.Errorf("the consumer exits with %v, want an error that says what to do:\n%s", err, out)
	}
}

// consumer waits until the consumer in NATS is what the test needs.
func (s *shop) consumer(what string, is func(*jetstream.ConsumerInfo) bool) {
	s.t.Helper()
	js, err := jetstream.New(testenv.Dial(s.t, s.broker.URL()))
	if err != nil {
		s.t.Fatal(err)
	}
	testenv.Eventually(s.t, what, func() bool {
		c, err := js.Consumer(s.t.Context(), "JOBS", "shipping")
		return err == nil && is(c.CachedInfo())
	})
}

// Another program publishes to the same subject, and the consumer was first started with another ACK_WAIT_MS.
func TestNode_ShipsAMessageWithoutAnIDAndTakesAnotherAckWait(t *testing.T) {
	t.Parallel()
	s := newNodeShop(t)
	s.exec(`INSERT INTO shop.stock VALUES ('tea', 2)`)
	js, err := jetstream.New(testenv.Dial(t, s.broker.URL()))
	if err != nil {
		t.Fatal(err)
	}
	for i, ackWait := range []string{"1000", "2000"} {
		s.env = append(s.env, "ACK_WAIT_MS="+ackWait)
		consumer := s.node("consumer.js", "consumer-"+ackWait)
		testenv.Eventually(t, "the message in the stream", func() bool {
			_, err := js.Publish(t.Context(), "jobs.order.placed", fmt.Appendf(nil, `{"id": "%d", "product": "tea"}`, i))
			return err == nil
		})
		s.shipped(i + 1)
		if err := consumer.Stop(); err != nil {
			t.Error(err)
		}
	}
	s.settled()
	s.eventually(2, `SELECT count(*) FROM jetbox.inbox WHERE subject <> ''`)
}

// What people read about a message does not depend on the language of its consumer.
func TestNode_TellsTheStoryOfAFailureAsAWorkerDoes(t *testing.T) {
	t.Parallel()
	s := newNodeShop(t)
	s.exec(`CREATE FUNCTION shop.sell(m jetbox.message) RETURNS void LANGUAGE plpgsql AS $$
		BEGIN
			IF NOT EXISTS (SELECT FROM shop.stock WHERE units > 0) THEN RAISE 'coffee is sold out'; END IF;
		END $$`)
	s.write("worker: {max_attempts: 3, subjects: [jobs.sale], handlers: [{subject: jobs.sale, sql: shop.sell}]}")
	s.lab.start("worker", "worker", s.broker.URL())
	s.node("consumer.js", "consumer")
	s.order("coffee", 1)
	s.exec(`INSERT INTO jetbox.outbox (subject, key, payload) VALUES ('jobs.sale', '1', '{"id": "1", "product": "coffee"}')`)
	s.eventually(2, `SELECT count(*) FROM jetbox.dead_letter`)
	s.same("is dead", "inserted published failed failed failed dead")

	s.exec(`INSERT INTO shop.stock VALUES ('coffee', 2)`)
	s.verb("dead", "redrive", "--all")
	s.eventually(2, `SELECT count(*) FROM jetbox.inbox WHERE subject <> ''`)
	s.same("is done", "inserted published failed failed failed dead redrive inserted published done")
	s.shipped(1)
}

var (
	step = regexp.MustCompile(`(?m)^\d{4}-\S+ \S+ +(\w+)`)
	// Times, IDs and places differ, and a worker quotes Postgres.
	ownPart = regexp.MustCompile(`\d{4}-\S+ \S+|[0-9a-f-]{36}|shipping|worker|jobs\.\S+|(row|batch|was then) \d+|ERROR:|\(SQLSTATE P0001\)|` +
		`Log of the attempt .*\s+CONTEXT: .*`)
)

// same compares what jetbox show says about the two messages.
func (s *shop) same(status, steps string) {
	s.t.Helper()
	var stories []string
	for _, subject := range []string{"jobs.order.placed", "jobs.sale"} {
		var id string
		s.scan(fmt.Sprintf(`SELECT DISTINCT message_id::text FROM jetbox.outbox WHERE subject = '%s'`, subject), &id)
		story := s.verb("show", id)
		var what []string
		for _, m := range step.FindAllStringSubmatch(story, -1) {
			what = append(what, m[1])
		}
		if got := strings.Join(what, " "); !strings.Contains(story, status) || got != steps {
			s.t.Errorf("the story of %s is %q, want %q:\n%s", subject, got, steps, story)
		}
		stories = append(stories, strings.Join(strings.Fields(ownPart.ReplaceAllString(story, "")), " "))
	}
	if stories[0] != stories[1] {
		s.t.Errorf("the stories differ:\n%s\n%s", stories[0], stories[1])
	}
}
