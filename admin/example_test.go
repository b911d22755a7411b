package admin_test

import (
	"log"
	"net/http"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox/admin"
)

// These variables stand in for the application's own connection pool and authentication.
var (
	pool        *pgxpool.Pool
	currentUser func(*http.Request) (email string, isAdmin bool)
)

func ExampleNew() {
	dashboard, err := admin.New(pool, admin.Config{User: func(r *http.Request) admin.User {
		email, isAdmin := currentUser(r)
		return admin.User{Name: email, Produce: isAdmin, Operate: isAdmin}
	}})
	if err != nil {
		log.Fatal(err)
	}
	defer dashboard.Close()
	http.Handle("/admin/jobs/", http.StripPrefix("/admin/jobs", dashboard))
}
