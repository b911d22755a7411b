package doctor_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/admin/doctor"
	"github.com/jetboxhq/jetbox/internal/host/localenv"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/migrations"
	"github.com/jetboxhq/jetbox/outbox"
)

func TestPostgres_WarnsOfASlotThatReplicatesTheInboxsPartitions(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	server, err := localenv.StartPostgres(t.Context(), t.TempDir(), "fsync=off", "wal_level=logical")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := server.Stop(); err != nil {
			t.Error(err)
		}
	})
	db, err := pgx.ParseConfig(server.URL())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := migrations.Up(t.Context(), db); err != nil {
		t.Fatal(err)
	}
	conn := connect(t, db)
	for _, step := range []struct {
		sql   string
		warns bool
	}{
		{`CREATE PUBLICATION everything FOR ALL TABLES`, false},
		{`SELECT pg_create_logical_replication_slot('warehouse', 'pgoutput')`, true},
		{`ALTER PUBLICATION everything SET (publish_via_partition_root = true)`, false},
		{`CREATE TABLE orders (id int PRIMARY KEY); CREATE PUBLICATION app FOR TABLE orders`, false},
		{`ALTER PUBLICATION app ADD TABLE jetbox.inbox`, true},
	} {
		execute(t, conn, step.sql)
		if found := checks(examine(t, db, doctor.Config{})); slices.Contains(found, "replicated_inbox") != step.warns {
			t.Errorf("after %s, doctor found %v, want a warning: %t", step.sql, found, step.warns)
		}
	}

	var log bytes.Buffer
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	dials := 0
	relay, err := outbox.NewRelay(db, func() (*nats.Conn, error) {
		if dials++; dials == 2 {
			stop()
		}
		return nil, errors.New("this test has no NATS")
	}, outbox.RelayConfig{Logger: slog.New(slog.NewTextHandler(&log, nil))})
	if err != nil {
		t.Fatal(err)
	}
	if err := relay.Run(ctx); err != nil || strings.Count(log.String(), "publication app includes the inbox") != 1 {
		t.Errorf("the relay returned %v and logged %s, want one warning at startup", err, &log)
	}
}
