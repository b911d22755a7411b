package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/nats/natsserver"
)

// replacedNATS is an installation whose relay has published three messages to a NATS server that has since been shut down.
type replacedNATS struct {
	installation
	t    *testing.T
	port int // the port of the previous server
}

func serverName(name string) func(*server.Options) {
	return func(o *server.Options) { o.ServerName = name }
}

func loseNATS(t *testing.T, name string) *replacedNATS {
	t.Helper()
	r := &replacedNATS{installation: install(t, ""), t: t}
	r.vars["JETBOX_CONFIG"] = filepath.Join(t.TempDir(), "jetbox.yaml")
	if err := os.WriteFile(r.vars["JETBOX_CONFIG"], []byte("relay: {lease: 1s}"), 0o600); err != nil {
		t.Fatal(err)
	}
	first := testenv.OwnNATS(t, serverName(name))
	r.vars["NATS_URL"] = first.URL()
	execute(t, r.db, `INSERT INTO jetbox.outbox (subject, payload) SELECT 'jobs.a', '1' FROM generate_series(1, 3)`)
	relay := launch(t, r.vars, "relay")
	r.waitForStream(jetstream.FileStorage)
	testenv.Eventually(t, "the batch in the ledger", func() bool {
		return one[bool](t, r.db, `SELECT bool_and(state = 'sent') FROM jetbox.outbox_status`)
	})
	relay.stop()
	r.port = first.Port()
	if err := first.Stop(); err != nil {
		t.Fatal(err)
	}
	return r
}

// replace starts an empty server and a relay. Port 0 picks a free port.
func (r *replacedNATS) replace(port int, tune ...func(*server.Options)) {
	r.t.Helper()
	next, err := natsserver.Start(r.t.TempDir(), port, tune...)
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() {
		if err := next.Stop(); err != nil {
			r.t.Error(err)
		}
	})
	r.vars["NATS_URL"] = next.URL()
	launch(r.t, r.vars, "relay")
}

func (r *replacedNATS) waitForStream(storage jetstream.StorageType) {
	r.t.Helper()
	nc := testenv.Dial(r.t, r.vars["NATS_URL"])
	defer nc.Close()
	js, err := jetstream.New(nc)
	if err != nil {
		r.t.Fatal(err)
	}
	testenv.Eventually(r.t, fmt.Sprintf("three messages in a stream with storage %s", storage), func() bool {
		s, err := js.Stream(r.t.Context(), "JOBS")
		return err == nil && s.CachedInfo().Config.Storage == storage && s.CachedInfo().State.Msgs == 3
	})
}

func TestRelay_CreatesStreamsAsDeclaredIfServerOrDatabaseIsAnotherOne(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	t.Run("another address", func(t *testing.T) {
		t.Parallel()
		r := loseNATS(t, "")
		r.replace(0, serverName(""))
		r.waitForStream(jetstream.FileStorage)
	})
	t.Run("another name", func(t *testing.T) {
		t.Parallel()
		r := loseNATS(t, "one")
		r.replace(r.port, serverName("two"))
		r.waitForStream(jetstream.FileStorage)
	})
	for name, restore := range map[string]string{
		"restored into another cluster": `UPDATE jetbox.nats_identity SET lineage = '1-1/00000001'`,
		"restored over the database":    `UPDATE jetbox.nats_identity SET table_oid = 1`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := loseNATS(t, "one")
			execute(t, r.db, restore)
			r.replace(r.port, serverName("one"))
			r.waitForStream(jetstream.FileStorage)
		})
	}
}

func TestStreamRecreate_MovesAStandInToDiskAsStatusAdvises(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	r := loseNATS(t, "one")
	r.replace(0, serverName("one"))
	r.waitForStream(jetstream.MemoryStorage)
	testenv.Eventually(t, "status to explain the choice", func() bool {
		_, out, _ := invoke(t, r.vars, "status")
		return strings.Contains(out, "the encryption key is wrong") && strings.Contains(out, " stream recreate")
	})
	if code, out, stderr := invoke(t, r.vars, "stream", "recreate"); code != exitOK || !strings.Contains(out, "JOBS") {
		t.Fatalf("stream recreate exits with %d: %s%s", code, out, stderr)
	}
	r.waitForStream(jetstream.FileStorage)
	if code, out, stderr := invoke(t, r.vars, "stream", "recreate"); code != exitOK || !strings.Contains(out, "nothing to do") {
		t.Errorf("for a stream on disk, stream recreate exits with %d: %s%s", code, out, stderr)
	}
}

func TestStreamRecreate_HelpsWhereNATSRefusesAStandIn(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	r := loseNATS(t, "one")
	r.replace(0, serverName("one"), func(o *server.Options) {
		if err := o.ProcessConfigString("jetstream {max_memory_store: 0}"); err != nil {
			t.Fatal(err)
		}
	})
	testenv.Eventually(t, "status to name the command", func() bool {
		_, out, _ := invoke(t, r.vars, "status")
		return strings.Contains(out, "temporary in-memory replacement") && strings.Contains(out, "jetbox stream recreate")
	})
	if code, out, stderr := invoke(t, r.vars, "stream", "recreate"); code != exitOK {
		t.Fatalf("stream recreate exits with %d: %s%s", code, out, stderr)
	}
	r.waitForStream(jetstream.FileStorage)
}
