package outbox_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// The server announces its new max_payload only to clients that connect afterwards.
func TestRelay_NoticesThatTheServerTakesLargerMessages(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	dir := t.TempDir()
	file := filepath.Join(dir, "nats.conf")
	limit := func(most string) {
		t.Helper()
		if err := os.WriteFile(file, fmt.Appendf(nil, "listen: 127.0.0.1:-1\nmax_payload: %s\njetstream: {store_dir: %q}\n", most, dir), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	limit("64KB")
	opts, err := server.ProcessConfigFile(file)
	if err != nil {
		t.Fatal(err)
	}
	opts.NoSigs, opts.NoLog = true, true
	s, err := server.NewServer(opts)
	if err != nil {
		t.Fatal(err)
	}
	s.Start()
	defer func() { s.Shutdown(); s.WaitForShutdown() }()
	if !s.ReadyForConnections(20 * time.Second) {
		t.Fatal("the server does not start")
	}
	l := newLabOn(t, s.ClientURL())
	defer l.relay()()
	// large enqueues a message that exceeds a max_payload of 64 KB.
	large := func() {
		l.exec(`INSERT INTO jetbox.outbox (subject, payload) VALUES ($1, to_json(repeat('x', 100000)))`, l.prefix+".x")
	}
	large()
	testenv.Eventually(t, "a dead letter", func() bool { return ask[int](l, `SELECT count(*) FROM jetbox.dead_letter`) == 1 })
	limit("1MB")
	if err := s.Reload(); err != nil {
		t.Fatal(err)
	}
	time.Sleep(100 * time.Millisecond) // the relay caches max_payload for this long
	large()
	l.waitCaughtUp()
	if dead, stored := ask[int](l, `SELECT count(*) FROM jetbox.dead_letter`), len(l.stored()); dead != 1 || stored != 1 {
		t.Errorf("%d dead letters and %d messages stored, want one of each", dead, stored)
	}
}
