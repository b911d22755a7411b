package shop

import (
	"context"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"

	"github.com/jetboxhq/jetbox/examples/internal/shoptest"
	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/host/process"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// TestMain runs a worker instead of the tests if the test below has started this binary as a subprocess.
func TestMain(m *testing.M) {
	if database := os.Getenv("SHOP_DATABASE"); database != "" {
		fmt.Fprintln(os.Stderr, work(context.Background(), database, os.Getenv("SHOP_NATS")))
		os.Exit(1)
	}
	testenv.Main(m)
}

func work(ctx context.Context, database, nats string) error {
	db, err := pgxpool.New(ctx, database)
	if err != nil {
		return err
	}
	orm, err := gorm.Open(postgres.Open(database))
	if err != nil {
		return err
	}
	worker, err := inbox.NewWorker(db, shoptest.Dial(nats), inbox.WorkerConfig{Consumer: "shop", AckWait: time.Second}, Ship(orm))
	if err != nil {
		return err
	}
	return worker.Run(ctx)
}

// The handler inserts a row into one table and updates a row in another. It runs in the worker's transaction, not in a
// transaction that GORM has started.
func TestShip_ChangesTwoTablesOnceWhileItsWorkerIsKilled(t *testing.T) {
	t.Parallel()
	const sales, kills = 3000, 8
	db, url := shoptest.Database(t)
	testenv.Exec(t, db, `INSERT INTO product (id, stock) VALUES (7, 0)`)
	testenv.Exec(t, db, `INSERT INTO jetbox.outbox (subject, payload) SELECT $1, '{"Product": 7}' FROM generate_series(1, $2)`, string(Sold), sales)
	executable, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	worker := &process.Process{
		Name: "worker", Executable: executable, Log: t.TempDir() + "/worker.log",
		Env: append(os.Environ(), "SHOP_DATABASE="+url, "SHOP_NATS="+shoptest.Relay(t, db)),
	}
	shipped := func() int { return testenv.Value[int](t, db, `SELECT shipped FROM product`) }
	for n := range kills + 1 {
		if err := worker.Start(); err != nil {
			t.Fatal(err)
		}
		before := shipped()
		testenv.Eventually(t, "the worker to ship", func() bool { return shipped() > before || n == kills })
		if n < kills {
			if err := worker.Kill(); err != nil {
				t.Fatal(err)
			}
		}
	}
	if n := shipped(); n >= sales {
		t.Errorf("all %d were shipped before the last kill: the test says nothing", n)
	}
	for want := sales / 10; want <= sales; want += sales / 10 { // in steps, so that a slow machine has enough time
		testenv.Eventually(t, fmt.Sprint(want, " sales to be shipped"), func() bool {
			// A job that was running during several of the kills would wait for a minute or more.
			testenv.Exec(t, db, `SELECT jetbox.send_again(message_id) FROM jetbox.failed_attempt WHERE kind = 'crashed' AND retry_at > now()`)
			return testenv.Value[int](t, db, `SELECT count(*) FROM jetbox.inbox`) >= want
		})
	}
	if n := testenv.Value[int](t, db, `SELECT count(*) FROM jetbox.inbox`); n != sales {
		t.Errorf("the inbox has %d jobs, want %d", n, sales)
	}
	if err := worker.Kill(); err != nil {
		t.Fatal(err)
	}
	if parcels, n := testenv.Value[int](t, db, `SELECT count(*) FROM parcel`), shipped(); parcels != sales || n != sales {
		t.Errorf("%d parcels and %d shipped, want %d of each", parcels, n, sales)
	}
}
