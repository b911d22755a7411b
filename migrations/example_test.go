package migrations_test

import (
	"context"
	"fmt"
	"log"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/migrations"
)

func ExampleUp() {
	db, err := pgx.ParseConfig("postgres://localhost/shop")
	if err != nil {
		log.Fatal(err)
	}
	if _, err := migrations.Up(context.Background(), db); err != nil {
		log.Fatal(err)
	}
}

func ExampleScript() {
	upgrade, err := migrations.Script(migrations.ScriptOptions{From: 96})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Print(upgrade)
}
