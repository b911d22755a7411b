package main

import (
	"context"
	"database/sql"
	"fmt"
	"net/http"
	"os"
	"testing"

	"github.com/jackc/pgx/v5/stdlib"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"

	"github.com/jetboxhq/jetbox"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/jetboxtest"
)

func TestMain(m *testing.M) {
	if err := os.Setenv("ADMIN_PASSWORD", "secret"); err != nil {
		panic(err)
	}
	testenv.Main(m)
}

func TestPlaceOrder_LeadsToAnInvoiceOfItsTenant(t *testing.T) {
	t.Parallel()
	conn := stdlib.OpenDBFromPool(testenv.Database(t))
	defer conn.Close()
	db, err := gorm.Open(postgres.New(postgres.Config{Conn: conn}))
	if err != nil {
		t.Fatal(err)
	}
	if err := db.AutoMigrate(&order{}); err != nil {
		t.Fatal(err)
	}
	tx := db.Begin()
	defer tx.Rollback()
	jobs := jetbox.SQL(tx.Statement.ConnPool.(*sql.Tx))

	if err := placeOrder(t.Context(), tx, "acme"); err != nil {
		t.Fatal(err)
	}
	if msg := jetboxtest.RequireEnqueued(t, jobs, placed); msg.Payload.Tenant != "acme" {
		t.Errorf("the job's tenant is %q, want acme", msg.Payload.Tenant)
	}
	jetboxtest.Run(t, jobs, jetboxtest.Options{Worker: worker}, handlers(db)...)

	var o order
	if err := tx.First(&o).Error; err != nil || o.Invoice != "acme-1" {
		t.Errorf("the invoice is %q (%v), want acme-1", o.Invoice, err)
	}
}

func TestRun_ServesOrdersAndTheDashboardAndKeepsTheNightlyJob(t *testing.T) {
	t.Parallel()
	db, address, dir := testenv.Database(t), fmt.Sprint("127.0.0.1:", testenv.FreePort(t)), t.TempDir()
	testenv.Start(t, func(ctx context.Context) error { return run(ctx, db, address, dir) })
	status := func(method, url string) int {
		r, err := http.NewRequestWithContext(t.Context(), method, url, nil)
		if err != nil {
			t.Fatal(err)
		}
		response, err := http.DefaultClient.Do(r)
		if err != nil {
			return 0
		}
		defer response.Body.Close()
		return response.StatusCode
	}
	testenv.Eventually(t, "an order", func() bool { return status("POST", "http://"+address+"/acme/order") == http.StatusOK })
	testenv.Eventually(t, "its invoice", func() bool {
		return testenv.Value[int](t, db, `SELECT count(*) FROM orders WHERE invoice = 'acme-1'`) == 1
	})
	testenv.Eventually(t, "the nightly job", func() bool {
		return testenv.Value[int](t, db, `SELECT count(*) FROM jetbox.repeat WHERE next_at IS NOT NULL`) == 1
	})
	for login, want := range map[string]int{"": http.StatusUnauthorized, "ann:wrong@": http.StatusUnauthorized, "ann:secret@": http.StatusOK} {
		if got := status("GET", "http://"+login+address+"/admin/jobs/schedules"); got != want {
			t.Errorf("the dashboard answers %d to the login %q, want %d", got, login, want)
		}
	}
}
