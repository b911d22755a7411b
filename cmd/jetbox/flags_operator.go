package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/user"
	"text/tabwriter"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/cmd/internal/config"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/migrations"
)

type outputFlags struct {
	JSON bool `name:"json" help:"Print JSON, one object per line."`
}

type operatorFlags struct {
	upDatabaseFlags
	outputFlags
}

// with connects to the database, checks that its schema is compatible with this binary, and calls fn.
func (f operatorFlags) with(ctx context.Context, w console, fn func(*pgx.Conn) error) error {
	return f.connected(ctx, w, func(conn *pgx.Conn) error {
		if err := migrations.Check(ctx, conn); database.IsForbidden(err) {
			return mistakes{fmt.Errorf("role %s does not have the privilege to read jobs: use a member of jetbox_operator (%w)", conn.Config().User, err)}
		} else if err != nil {
			return err
		}
		return fn(conn)
	})
}

// connected is like with, but does not check the schema.
func (f operatorFlags) connected(ctx context.Context, w console, fn func(*pgx.Conn) error) error {
	conn, err := f.connect(ctx, newEnvironment(w.environ), "operator", 0)
	if err != nil {
		return err
	}
	return errors.Join(fn(conn), database.Close(ctx, conn))
}

// show prints rows as a table, or as one JSON object per line.
func show[T any](f outputFlags, w console, header string, rows []T, line func(T) string) error {
	if f.JSON {
		out := json.NewEncoder(w.stdout)
		for _, r := range rows {
			if err := out.Encode(r); err != nil {
				return err
			}
		}
		return nil
	}
	if len(rows) == 0 {
		_, err := fmt.Fprintln(w.stderr, "nothing found")
		return err
	}
	table := tabwriter.NewWriter(w.stdout, 0, 0, 2, ' ', 0)
	writeRows(table, header, rows, line)
	return table.Flush()
}

// warnAtLimit warns that a listing may be incomplete when its length, n, has reached --limit.
func warnAtLimit(w console, entries string, n int, limit config.Count) {
	if n == int(limit) {
		_, _ = fmt.Fprintf(w.stderr, "the list of %s reached the limit of %d and may be incomplete. To see more, run the command again with a higher --limit\n", entries, limit)
	}
}

func writeRows[T any](table *tabwriter.Writer, header string, rows []T, line func(T) string) {
	if len(rows) > 0 {
		_, _ = fmt.Fprintln(table, header) // Flush returns the error
	}
	for _, r := range rows {
		// Control characters are removed from every column, because even subjects are untrusted input from producers.
		_, _ = fmt.Fprintln(table, withoutControls(line(r), "\t\n"))
	}
}

// say prints the outcome of a command, either as a JSON object or as a line of text.
func (f outputFlags) say(w console, done any, line string) error {
	if f.JSON {
		return json.NewEncoder(w.stdout).Encode(done)
	}
	_, err := fmt.Fprintln(w.stdout, line)
	return err
}

// actor returns the current user's name for the audit log.
func actor() string {
	if u, err := user.Current(); err == nil {
		return "cli:" + u.Username
	}
	return "cli"
}
