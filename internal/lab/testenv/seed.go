package testenv

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/gofrs/flock"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/host/localenv"
)

// seededTemplate is the name of the template database in the data that TEST_POSTGRES_SEED holds.
const seededTemplate = "jetbox_template"

// copySeed fills dir with the data of a stopped server that already has the template database, which is much cheaper than running
// initdb and the migrations. The test binaries of one run share the seed directory, and the first binary creates the data in it.
func copySeed(ctx context.Context, seed, dir string) (err error) {
	lock := flock.New(filepath.Join(seed, "lock"))
	if _, err := lock.TryLockContext(ctx, 50*time.Millisecond); err != nil {
		return fmt.Errorf("lock TEST_POSTGRES_SEED: %w", err)
	}
	defer func() { err = errors.Join(err, lock.Unlock()) }()
	data := filepath.Join(seed, "data")
	if _, err := os.Stat(data); err != nil {
		if err := createSeed(ctx, data); err != nil {
			return fmt.Errorf("create the data in TEST_POSTGRES_SEED: %w", err)
		}
	}
	// Unlike os.CopyFS, cp keeps the owner and the permissions, which Postgres checks. The port is not copied.
	out, err := exec.CommandContext(ctx, "cp", "-a", filepath.Join(data, "postgres"), filepath.Join(data, "postgres.password"), dir).CombinedOutput()
	if err != nil {
		return fmt.Errorf("copy the data in TEST_POSTGRES_SEED: %w: %s", err, out)
	}
	return nil
}

// createSeed builds the seed in a temporary directory and then renames it to data, so that an incomplete seed is never used.
func createSeed(ctx context.Context, data string) error {
	dir, err := os.MkdirTemp(filepath.Dir(data), "new")
	if err != nil {
		return err
	}
	p, err := localenv.StartPostgres(ctx, dir, localSettings...)
	if err != nil {
		return err
	}
	cfg, err := pgx.ParseConfig(p.URL())
	if err == nil {
		err = execute(ctx, cfg, "CREATE DATABASE "+seededTemplate+" TEMPLATE "+blank)
	}
	if err == nil {
		cfg.Database = seededTemplate
		err = fillTemplate(ctx, cfg)
	}
	if err == nil { // removes the dead rows that the migrations leave, which every test would otherwise copy and prune
		err = execute(ctx, cfg, "VACUUM FULL pg_proc, pg_class, pg_attribute, pg_type, pg_depend, pg_index, pg_constraint, pg_rewrite")
	}
	if err == nil { // a new session rewrites the catalog cache file, which is copied with the template
		err = execute(ctx, cfg, "SELECT")
	}
	if err := errors.Join(err, p.Stop()); err != nil {
		return err
	}
	return os.Rename(dir, data)
}
