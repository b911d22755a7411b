package doctor_test

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/admin/doctor"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// A server that starts with a standby.signal file is a standby. It accepts read-only queries even though it has no
// primary.
func TestPostgres_FindsAStandby(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if err := testenv.OwnPostgres(t, dir).Stop(); err != nil {
		t.Fatal(err)
	}
	data, err := filepath.Glob(filepath.Join(dir, "*", "PG_VERSION"))
	if err != nil || len(data) != 1 {
		t.Fatalf("data = %v, %v, want one directory", data, err)
	}
	if err := os.WriteFile(filepath.Join(filepath.Dir(data[0]), "standby.signal"), nil, 0o644); err != nil {
		t.Fatal(err)
	}
	cfg, err := pgx.ParseConfig(testenv.OwnPostgres(t, dir).URL())
	if err != nil {
		t.Fatal(err)
	}
	found, err := doctor.Postgres(t.Context(), connect(t, cfg), doctor.Config{}, false)
	if err != nil || !slices.Contains(checks(found), "standby") || doctor.ExitCode(found) != 2 {
		t.Errorf("found %v, %v, want the standby", found, err)
	}
}

func TestNATS_FindsAStreamWithOneCopyInACluster(t *testing.T) {
	t.Parallel()
	servers := testenv.Cluster(t)
	js, cfg := jets(t, servers[0].ClientURL())
	testenv.Eventually(t, "the cluster to make the stream", func() bool {
		_, err := js.CreateStream(t.Context(), cfg.Streams[0])
		return err == nil
	})
	if found, err := doctor.NATS(t.Context(), js, cfg); err != nil || !slices.Equal(checks(found), []string{"replicas"}) {
		t.Errorf("found %v, %v, want replicas", found, err)
	}
	want := cfg.Streams[0]
	want.Replicas = 3
	testenv.Eventually(t, "three copies", func() bool {
		_, err := js.UpdateStream(t.Context(), want)
		return err == nil
	})
	cfg.Streams = []jetstream.StreamConfig{want}
	if found, err := doctor.NATS(t.Context(), js, cfg); err != nil || len(found) > 0 {
		t.Errorf("found %v, %v, want nothing", found, err)
	}
}

func TestNATS_ReportsReplicasOnASingleServer(t *testing.T) {
	t.Parallel()
	js, cfg := jets(t, testenv.OwnNATS(t).URL())
	if _, err := js.CreateStream(t.Context(), cfg.Streams[0]); err != nil {
		t.Fatal(err)
	}
	cfg.Streams[0].Replicas = 3
	if found, err := doctor.NATS(t.Context(), js, cfg); err != nil || find(found, "streams").Level != doctor.Error {
		t.Errorf("found %v, %v, want an error about the replicas", found, err)
	}
}
