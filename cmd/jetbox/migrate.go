package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/wait"
	"github.com/jetboxhq/jetbox/internal/words"
	"github.com/jetboxhq/jetbox/migrations"
)

type migrateCommand struct {
	Up     migrateUpCommand     `cmd:"" help:"Apply all pending migrations, and store the listeners of jetbox.yaml." example:"jetbox migrate up"`
	Down   migrateDownCommand   `cmd:"" help:"Remove jetbox from the database, including all data in its tables." example:"jetbox migrate down --to 0 --yes"`
	Status migrateStatusCommand `cmd:"" help:"List the migrations, and show which have been applied." example:"jetbox migrate status --json"`
	SQL    migrateSQLCommand    `cmd:"" name:"sql" help:"Print the migrations as SQL for psql, goose or Flyway. This does not need a database." example:"jetbox migrate sql --from 96"`
}

type migrateFlags struct {
	upDatabaseFlags
	Config string        `placeholder:"FILE" help:"Configuration file with the listeners, and the databases if there are several (JETBOX_CONFIG; default jetbox.yaml, if it exists)."`
	Wait   time.Duration `default:"15s" help:"How long to wait for a database that is still starting."`
}

type migrateUpCommand struct{ migrateFlags }

func (c migrateUpCommand) Run(ctx context.Context, w console) error {
	db, err := c.reach(ctx, w)
	if err != nil {
		return err
	}
	if err := migrateUp(ctx, w, db); err != nil {
		return err
	}
	file, err := newEnvironment(w.environ).file(c.Config)
	if err != nil {
		return mistakes{fmt.Errorf("the listeners were not stored: %w", err)}
	}
	return storeListeners(ctx, w, db, file)
}

// migrateUp migrates db. It lists the files of an upgrade, but not those of a first installation.
func migrateUp(ctx context.Context, w console, db *pgx.ConnConfig) error {
	before, err := migrations.Status(ctx, db)
	if err != nil {
		return err
	}
	notice, err := migrations.Notice(ctx, db)
	if err != nil {
		return err
	}
	if notice != "" {
		_, _ = fmt.Fprintln(w.stderr, notice)
	}
	if err := migrateWithProgress(ctx, w, db); err != nil {
		return err
	}
	isNew := !slices.ContainsFunc(before, func(m migrations.Migration) bool { return m.Applied })
	for _, m := range before {
		if !m.Applied && !isNew {
			_, _ = fmt.Fprintln(w.stderr, "applied", m.File)
		}
	}
	_, err = fmt.Fprintf(w.stderr, "the database is at schema version %d\n", migrations.Latest())
	return err
}

// migrateWithProgress prints a line every five seconds until the migration has ended.
func migrateWithProgress(ctx context.Context, w console, db *pgx.ConnConfig) error {
	var reporting sync.WaitGroup
	defer reporting.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	reporting.Go(func() {
		for began := time.Now(); wait.Sleep(ctx, 5*time.Second); {
			line := "still migrating after " + words.Span(time.Since(began))
			list, _ := migrations.Status(ctx, db) // without the list, the line omits the file
			if i := slices.IndexFunc(list, func(m migrations.Migration) bool { return !m.Applied }); i >= 0 {
				line += fmt.Sprintf(": %s, file %d of %d", list[i].File, i+1, len(list))
			}
			_, _ = fmt.Fprintln(w.stderr, line)
		}
	})
	_, err := migrations.Up(ctx, db)
	return err
}

type migrateDownCommand struct {
	migrateFlags
	To  int64 `required:"" placeholder:"VERSION" help:"The schema version to revert to. Use 0 to remove jetbox. Downgrading to the previous release needs no migration, because that release works with the newer schema."`
	Yes bool  `help:"Confirm that the tables and their data will be dropped."`
}

func (c migrateDownCommand) Run(ctx context.Context, w console) error {
	if !c.Yes {
		return mistakes{errors.New("migrate down drops tables and their data: add --yes to confirm")}
	}
	if c.To < 0 || c.To > migrations.Latest() {
		return mistakes{fmt.Errorf("--to is %d, which is out of range: use 0 to remove jetbox; the newest version is %d", c.To, migrations.Latest())}
	}
	db, err := c.reach(ctx, w)
	if err != nil {
		return err
	}
	n, err := migrations.Down(ctx, db, c.To)
	if err != nil {
		return err
	}
	if c.To > 0 {
		_, err = fmt.Fprintf(w.stderr, "nothing to undo: a jetbox release that needs schema version %d also works with the current schema\n", c.To)
		return err
	}
	_, err = fmt.Fprintf(w.stderr, "migrations reverted: %d; the database is at version %d\n", n, c.To)
	return err
}

type migrateStatusCommand struct {
	migrateFlags
	outputFlags
}

func (c migrateStatusCommand) Run(ctx context.Context, w console) error {
	db, err := c.reach(ctx, w)
	if err != nil {
		return err
	}
	list, err := migrations.Status(ctx, db)
	if err != nil {
		return err
	}
	return show(c.outputFlags, w, "STATE\tMIGRATION", list, func(m migrations.Migration) string {
		return map[bool]string{true: "applied\t", false: "missing\t"}[m.Applied] + m.File
	})
}

type migrateSQLCommand struct {
	From      int64 `placeholder:"VERSION" help:"Schema version that the database already has (default 0: jetbox is not installed)."`
	OwnerOnly bool  `help:"Omit the statements that create jetbox's roles and grant their privileges. Use this if your Postgres user is not allowed to create roles."`
}

func (c migrateSQLCommand) Run(w console) error {
	script, err := migrations.Script(migrations.ScriptOptions{From: c.From, OwnerOnly: c.OwnerOnly})
	if err != nil {
		return mistakes{err}
	}
	_, err = fmt.Fprint(w.stdout, script)
	return err
}

// reach returns the database once it answers.
func (f migrateFlags) reach(ctx context.Context, w console) (*pgx.ConnConfig, error) {
	env := newEnvironment(w.environ)
	env["JETBOX_CONFIG"] = env.or(f.Config, "JETBOX_CONFIG")
	conn, err := f.connect(ctx, env, "migrate", f.Wait)
	if err != nil {
		return nil, err
	}
	return conn.Config(), conn.Close(ctx)
}
