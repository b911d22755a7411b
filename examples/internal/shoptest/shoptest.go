// Package shoptest tests an example shop against Postgres, a relay and a worker.
package shoptest

import (
	"context"
	"database/sql"
	"net"
	"net/url"
	"os"
	"strconv"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/outbox"
)

// Shop holds the functions that each example implements.
type Shop struct {
	Sell func(ctx context.Context, product int64) error
	Ship inbox.Handler
}

// Database returns a database with the tables of the shop, and its URL.
func Database(t *testing.T) (*pgxpool.Pool, string) {
	t.Helper()
	schema, err := os.ReadFile("../sqlc/schema.sql")
	if err != nil {
		t.Fatal(err)
	}
	db := testenv.Database(t)
	testenv.Exec(t, db, string(schema))
	return db, urlOf(db)
}

func urlOf(db *pgxpool.Pool) string {
	c := db.Config().ConnConfig
	address := url.URL{
		Scheme: "postgres", User: url.UserPassword(c.User, c.Password), Path: c.Database, RawQuery: "sslmode=disable",
		Host: net.JoinHostPort(c.Host, strconv.Itoa(int(c.Port))),
	}
	return address.String()
}

// Open returns a *sql.DB that is closed when the test ends.
func Open(t *testing.T, driver, url string) *sql.DB {
	t.Helper()
	db, err := sql.Open(driver, url)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = db.Close() })
	return db
}

// Relay starts a relay and returns the URL of its NATS server.
func Relay(t *testing.T, db *pgxpool.Pool) string {
	t.Helper()
	url := testenv.OwnNATS(t).URL()
	relay, err := outbox.NewRelay(db.Config().ConnConfig, Dial(url), outbox.RelayConfig{})
	if err != nil {
		t.Fatal(err)
	}
	testenv.Start(t, relay.Run)
	return url
}

// Dial returns a dialer whose connections reconnect to NATS indefinitely.
func Dial(url string) func() (*nats.Conn, error) {
	return func() (*nats.Conn, error) { return nats.Connect(url, nats.MaxReconnects(-1)) }
}

// Run tries to sell more items than are in stock. It checks that failed sales send no message, and that successful
// sales are shipped.
func Run(t *testing.T, open func(url string) Shop) {
	t.Parallel()
	db, url := Database(t)
	shop := open(url)
	testenv.Exec(t, db, `INSERT INTO product (id, stock) VALUES (7, 2)`)
	for n, works := range []bool{true, true, false, false} {
		if err := shop.Sell(t.Context(), 7); (err == nil) != works {
			t.Errorf("sale %d of a product with 2 items in stock: %v", n+1, err)
		}
	}
	if stock, sent := testenv.Value[int](t, db, `SELECT stock FROM product`), testenv.Value[int](t, db, `SELECT count(*) FROM jetbox.outbox`); stock != 0 || sent != 2 {
		t.Errorf("%d items are left, and %d messages were sent, want 0 and 2", stock, sent)
	}
	worker, err := inbox.NewWorker(db, Dial(Relay(t, db)), inbox.WorkerConfig{Consumer: "shop"}, shop.Ship)
	if err != nil {
		t.Fatal(err)
	}
	testenv.Start(t, worker.Run)
	testenv.Eventually(t, "both items to be shipped", func() bool { return testenv.Value[int](t, db, `SELECT shipped FROM product`) == 2 })
}
