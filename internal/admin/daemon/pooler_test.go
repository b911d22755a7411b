package daemon_test

import (
	"context"
	"log/slog"
	"strings"
	"testing"

	"github.com/jetboxhq/jetbox/internal/admin/daemon"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

type serviceFunc func(context.Context) error

func (f serviceFunc) Run(ctx context.Context) error { return f(ctx) }

func TestDaemons_NameAConnectionPoolerInBetween(t *testing.T) {
	t.Parallel()
	var log strings.Builder
	ran := false
	service := serviceFunc(func(context.Context) error { ran = true; return nil })
	db := testenv.Pooled(testenv.Database(t).Config().ConnConfig)
	err := (&daemon.WhenMigrated{DB: db, Logger: slog.New(slog.NewTextHandler(&log, nil)), Service: service}).Run(t.Context())
	if err != nil || !ran || !strings.Contains(log.String(), "a connection pooler, such as PgBouncer") {
		t.Errorf("Run = %v, ran %t, log %s, want the pooler named", err, ran, log.String())
	}
}
