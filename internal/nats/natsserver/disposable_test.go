package natsserver

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/host/datadir"
)

// logBuffer collects what a Disposable logs at level info and above.
type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *logBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

// supervised is a Disposable whose Run method is running in the background.
type supervised struct {
	*Disposable
	t     *testing.T
	log   *logBuffer
	close func()
}

func supervise(t *testing.T, cfg DisposableConfig) supervised {
	t.Helper()
	log := &logBuffer{}
	cfg.Logger = slog.New(slog.NewTextHandler(log, nil))
	d, err := StartDisposable(cfg)
	must(t, err)
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { d.Run(ctx, func() {}) })
	closeAll := sync.OnceFunc(func() {
		cancel()
		running.Wait()
		must(t, d.Close())
	})
	t.Cleanup(closeAll)
	return supervised{d, t, log, closeAll}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func eventually(t *testing.T, what string, cond func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !cond(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting for %s", what)
		}
	}
}

func (s supervised) connect() jetstream.JetStream {
	s.t.Helper()
	nc, err := nats.Connect(fmt.Sprintf("nats://127.0.0.1:%d", s.Port()), nats.NoReconnect(), nats.Timeout(time.Minute))
	must(s.t, err)
	s.t.Cleanup(nc.Close)
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(time.Minute))
	must(s.t, err)
	return js
}

// fill creates the work queue JOBS and the stream EVENTS, each with a consumer and a message.
func (s supervised) fill() {
	s.t.Helper()
	js := s.connect()
	for name, retention := range map[string]jetstream.RetentionPolicy{"JOBS": jetstream.WorkQueuePolicy, "EVENTS": jetstream.LimitsPolicy} {
		stream, err := js.CreateStream(s.t.Context(), jetstream.StreamConfig{Name: name, Retention: retention, Metadata: map[string]string{"database": "first"}})
		must(s.t, err)
		consumer, err := stream.CreateConsumer(s.t.Context(), jetstream.ConsumerConfig{Durable: "worker"})
		must(s.t, err)
		_, err = js.Publish(s.t.Context(), name, []byte("payload"))
		must(s.t, err)
		_, err = consumer.Next()
		must(s.t, err)
	}
}

func (s supervised) wantStreams(want string) {
	s.t.Helper()
	var got []string
	names := s.connect().StreamNames(s.t.Context())
	for name := range names.Name() {
		got = append(got, name)
	}
	must(s.t, names.Err())
	if strings.Join(got, " ") != want {
		s.t.Errorf("streams = %v, want %q. Log:\n%s", got, want, s.log)
	}
}

func (s supervised) awaitRestart() {
	s.t.Helper()
	eventually(s.t, "the restart", func() bool { return strings.Contains(s.log.String(), "NATS server has restarted") })
}

func TestDisposable_KeepsOnlyWhatItCanTrustAtTheStart(t *testing.T) {
	t.Parallel()
	const jobs = "nats/jetstream/$G/streams/JOBS/"
	zeros := func(file string) error { return os.WriteFile(file, make([]byte, 64), 0o600) }
	for name, tt := range map[string]struct {
		file   string
		change func(string) error
		want   string
	}{
		"orderly stop":                   {"", func(string) error { return nil }, "EVENTS JOBS"},
		"crash":                          {"nats/" + inUseFile, zeros, "EVENTS"},
		"damaged consumer state":         {jobs + "obs/worker/o.dat", zeros, ""},
		"damaged consumer configuration": {jobs + "obs/worker/meta.inf", zeros, ""},
		"damaged stream configuration":   {jobs + "meta.inf", zeros, ""},
		"missing checksum":               {jobs + "meta.sum", os.Remove, ""},
		"file in place of the store":     {"nats", func(dir string) error { return errors.Join(os.RemoveAll(dir), zeros(dir)) }, ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			first := supervise(t, DisposableConfig{Dir: dir})
			first.fill()
			first.close()
			must(t, tt.change(filepath.Join(dir, tt.file)))
			second := supervise(t, DisposableConfig{Dir: dir})
			second.wantStreams(tt.want)
			if warned := strings.Contains(second.log.String(), "discarding the store"); warned != (tt.want == "") {
				t.Errorf("log = %q, want a warning exactly if the store is discarded", second.log)
			}
			if _, err := os.Stat(filepath.Join(dir, "nats.log")); !errors.Is(err, os.ErrNotExist) {
				t.Errorf("nats.log: %v, want no such file", err)
			}
		})
	}
}

func TestDisposable_RestartsOnTheSamePortWhenItsDirectoryIsDeleted(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data")
	token := filepath.Join(dir, "token")
	s := supervise(t, DisposableConfig{Dir: dir, Restore: func() error { return os.WriteFile(token, nil, 0o600) }})
	s.fill()
	port := s.Port()
	must(t, os.Rename(dir, dir+".deleted"))
	if err := s.Check(); err == nil {
		t.Error("Check = nil, want the failure")
	}
	s.awaitRestart()
	s.wantStreams("")
	if _, err := os.Stat(token); err != nil || s.Port() != port {
		t.Errorf("token: %v, port %d, want the caller's file and port %d again", err, s.Port(), port)
	}
	if _, err := StartDisposable(DisposableConfig{Dir: dir}); !errors.Is(err, datadir.ErrInUse) {
		t.Errorf("a second server in the new directory = %v, want a refusal", err)
	}
}

// In this test, the probe file can still be written, so only the server's log reveals the failure.
func TestDisposable_RestartsWhenTheServerLogsAFailedWrite(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s := supervise(t, DisposableConfig{Dir: dir})
	s.fill()
	must(t, os.Rename(filepath.Join(dir, "nats/jetstream/$G/streams/JOBS/msgs"), filepath.Join(dir, "deleted")))
	nc := s.connect().Conn()
	eventually(t, "a write that needs a new file", func() bool { return nc.Publish("JOBS", make([]byte, 900_000)) != nil })
	s.awaitRestart()
	s.wantStreams("")
	if log := s.log.String(); !strings.Contains(log, "level=ERROR msg=\"embedded NATS server: ") || !strings.Contains(log, "no such file") {
		t.Errorf("log = %s, want the server's own error", log)
	}
}

func TestDisposable_RestartsWhenTheDiskHasOutgrownItsSizeLimit(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	if datadir.FreeBytes(dir) == 0 {
		t.Skip("the free space is unknown on this system")
	}
	s := supervise(t, DisposableConfig{Dir: dir, Tune: []func(*server.Options){func(o *server.Options) { o.JetStreamMaxStore = 100_000 }}})
	s.fill()
	nc := s.connect().Conn()
	eventually(t, "the limit", func() bool { return nc.Publish("JOBS", make([]byte, 50_000)) != nil })
	s.awaitRestart()
	if log := s.log.String(); !strings.Contains(log, "size limit") {
		t.Errorf("log = %s, want the limit as the cause", log)
	}
}

func TestStartDisposable_WaitsForADiskThatIsFull(t *testing.T) {
	t.Parallel()
	room := make(chan struct{})
	s := supervise(t, DisposableConfig{Dir: t.TempDir(), Restore: func() error {
		select {
		case <-room:
			return nil
		default:
			return errors.New("no space left on device")
		}
	}})
	if err := s.Trouble(); err == nil || !strings.Contains(err.Error(), "no space left") {
		t.Errorf("Trouble = %v, want the disk's error", err)
	}
	close(room)
	s.awaitRestart()
	s.fill()
	must(t, s.Check())
}

func TestStartDisposable_KeepsTheStoreIfThePortIsTaken(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	first := supervise(t, DisposableConfig{Dir: dir})
	first.fill()
	first.close()
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer taken.Close()
	_, err = StartDisposable(DisposableConfig{Dir: dir, Port: taken.Addr().(*net.TCPAddr).Port, Logger: slog.New(slog.DiscardHandler)})
	if err == nil || !strings.Contains(err.Error(), "address already in use") {
		t.Errorf("start = %v, want the reason", err)
	}
	supervise(t, DisposableConfig{Dir: dir}).wantStreams("EVENTS JOBS")
}

func TestClaim_DiscardsOnlyTheStoreOfAnotherDatabase(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ claims, want string }{
		{"first", "EVENTS JOBS"},
		{"first,first", "EVENTS JOBS"},
		{"second", ""},
		{"first,second", ""},
		{"first,first 1", "EVENTS JOBS"},
		{"first,first 1,first 12", ""},
	} {
		s := supervise(t, DisposableConfig{Dir: t.TempDir()})
		s.fill()
		for i, claim := range strings.Split(tt.claims, ",") {
			database, schema, _ := strings.Cut(claim, " ")
			must(t, s.Claim(Owner{database, schema}, func(metadata map[string]string) bool { return i == 0 && metadata["database"] != database }))
		}
		s.wantStreams(tt.want)
	}
}

func TestMonitor_LogsARepeatedLineOnceAndBlamesTheStoreForNoClient(t *testing.T) {
	t.Parallel()
	log := &logBuffer{}
	m := &monitor{log: slog.New(slog.NewTextHandler(log, nil)), failed: func() { t.Error("the store was blamed") }}
	// The server logs this line at startup on a host without a network.
	m.write(slog.LevelError, `Address "0.0.0.0" can not be resolved properly`)
	m.markStarted()
	for port := range 3 {
		m.write(slog.LevelError, fmt.Sprintf(`127.0.0.1:%d - cid:%d - Publish Violation - Subject "corrupt"`, port, port))
		m.write(slog.LevelWarn, `Internal subscription on "$JS.API.INFO" took too long: 2s`)
	}
	if got := log.String(); strings.Count(got, "\n") != 1 || !strings.Contains(got, "level=WARN") || m.recentError() != "" {
		t.Errorf("log = %q, recent error = %q, want one warning and no error", got, m.recentError())
	}
	const line = "JetStream memory resource limits exceeded for server"
	if m.write(slog.LevelError, line); m.recentError() != line {
		t.Errorf("recent error = %q, want %q", m.recentError(), line)
	}
}
