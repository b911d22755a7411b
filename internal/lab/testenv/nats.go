package testenv

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/host/process"
	"github.com/jetboxhq/jetbox/internal/nats/natsserver"
)

// NATS returns a connection to the shared server, closed when the test ends.
func NATS(t testing.TB) *nats.Conn {
	t.Helper()
	return Dial(t, NATSURL(t))
}

// Dial returns a connection to the server at url, closed when the test ends.
func Dial(t testing.TB, url string, opts ...nats.Option) *nats.Conn {
	t.Helper()
	nc, err := nats.Connect(url, opts...)
	require(t, "connect", err)
	t.Cleanup(nc.Close)
	return nc
}

// NATSURL returns the URL of the shared server.
func NATSURL(t testing.TB) string {
	t.Helper()
	return broker.get(t)
}

// OwnNATS starts an embedded server for this test alone. The tune functions modify its options.
func OwnNATS(t testing.TB, tune ...func(*server.Options)) *natsserver.Server {
	t.Helper()
	n, err := natsserver.Start(t.TempDir(), 0, tune...)
	require(t, "start NATS", err)
	atEnd(t, n.Stop)
	return n
}

// Subject returns a subject prefix that is unique to the test.
func Subject(t testing.TB) string {
	t.Helper()
	return "t" + unique()
}

// Stream creates a stream that is deleted when the test ends. If cfg has no name or subjects, unique ones are
// generated.
func Stream(t testing.TB, cfg jetstream.StreamConfig) jetstream.StreamConfig {
	t.Helper()
	js, err := jetstream.New(NATS(t))
	require(t, "jetstream", err)
	prefix := Subject(t)
	if cfg.Name == "" {
		cfg.Name = strings.ToUpper(prefix)
	}
	if len(cfg.Subjects) == 0 {
		cfg.Subjects = []string{prefix + ".>"}
	}
	_, err = js.CreateStream(t.Context(), cfg)
	require(t, "create stream", err)
	atEnd(t, func() error {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		// The test may already have deleted the stream.
		if err := js.DeleteStream(ctx, cfg.Name); !errors.Is(err, jetstream.ErrStreamNotFound) {
			return err
		}
		return nil
	})
	return cfg
}

func startNATS(ctx context.Context) (string, error) {
	url, err := sharedServer(ctx, "NATS", "TEST_NATS_URL", runNATS, func(dir string) (local, error) {
		return natsserver.Start(dir, 0)
	})
	if err != nil {
		return "", err
	}
	return url, withJetStream(url, func(js jetstream.JetStream) error {
		// This placeholder stream is never deleted, which works around a race in nats-server 2.15.2. When its last stream is
		// deleted, that server also removes the directory of a stream that is being created.
		_, err := js.CreateOrUpdateStream(ctx, jetstream.StreamConfig{Name: "TESTENV"})
		return err
	})
}

// withJetStream connects to the server at url and calls do.
func withJetStream(url string, do func(jetstream.JetStream) error) error {
	nc, err := nats.Connect(url)
	if err != nil {
		return err
	}
	defer nc.Close()
	js, err := jetstream.New(nc)
	if err != nil {
		return err
	}
	return do(js)
}

// Cluster starts a cluster of three embedded servers for this test alone, for streams with replicas.
func Cluster(t testing.TB) []*server.Server {
	t.Helper()
	ports := freePorts(t, 3)
	servers := make([]*server.Server, len(ports))
	name := fmt.Sprintf("test%x", rand.Uint64()) // unique, so that other tests' servers do not join
	for i, port := range ports {
		s, err := server.NewServer(&server.Options{
			ServerName: fmt.Sprintf("n%d", i), Host: "127.0.0.1", Port: server.RANDOM_PORT,
			JetStream: true, StoreDir: t.TempDir(), NoSigs: true, NoLog: true,
			Cluster: server.ClusterOpts{Name: name, Host: "127.0.0.1", Port: port},
			Routes:  server.RoutesFromStr(strings.Join(natsURLs(ports), ",")),
		})
		require(t, "cluster", err)
		s.Start()
		t.Cleanup(func() { s.Shutdown(); s.WaitForShutdown() })
		servers[i] = s
	}
	Eventually(t, "the cluster to elect a leader", func() bool {
		for _, s := range servers {
			if s.JetStreamIsLeader() && s.JetStreamIsCurrent() {
				return len(s.JetStreamClusterPeers()) == len(servers)
			}
		}
		return false
	})
	return servers
}

func natsURLs(ports []int) (urls []string) {
	for _, port := range ports {
		urls = append(urls, fmt.Sprintf("nats://127.0.0.1:%d", port))
	}
	return urls
}

// FreePort returns a port of 127.0.0.1 that nobody is listening on, for a server that cannot choose its own.
func FreePort(t testing.TB) int {
	t.Helper()
	return freePorts(t, 1)[0]
}

// UnreachableAddress returns a value for --advertise that isolates a process. The kernel refuses a TCP connection to a multicast
// address without sending a packet.
func UnreachableAddress(t testing.TB) string {
	t.Helper()
	return fmt.Sprintf("224.0.0.1:%d", FreePort(t))
}

// freePorts returns ports below the ephemeral range, so that no client connection takes one before the server listens
// on it.
func freePorts(t testing.TB, n int) []int {
	t.Helper()
	const first, last = 10_000, 30_000
	var ports []int
	for range 1000 {
		if len(ports) == n {
			return ports
		}
		port := first + rand.IntN(last-first)
		l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
		if err != nil {
			continue // the port is in use
		}
		defer l.Close()
		ports = append(ports, port)
	}
	t.Fatalf("testenv: could not find %d free ports between %d and %d", n, first, last)
	return nil
}

// NATSServer is a released version of nats-server in its own process. It can be restarted as another version.
type NATSServer struct {
	t    testing.TB
	dir  string
	port int
	more []string // additional arguments
	run  *process.Process
}

// OldNATS starts a released server, such as v2.12.8, with JetStream for this test alone.
func OldNATS(t testing.TB, version string) *NATSServer {
	t.Helper()
	s := &NATSServer{t: t, dir: t.TempDir(), port: freePorts(t, 1)[0]}
	s.Run(version)
	s.Await()
	return s
}

// OldCluster starts three servers of one version.
func OldCluster(t testing.TB, version string) []*NATSServer {
	t.Helper()
	ports, name := freePorts(t, 6), "old"+unique()
	routes := natsURLs(ports[3:])
	var servers []*NATSServer
	for i := range 3 {
		s := &NATSServer{t: t, dir: t.TempDir(), port: ports[i]}
		s.more = []string{"-n", fmt.Sprintf("n%d", i), "--cluster_name", name, "--cluster", routes[i], "--routes", strings.Join(routes, ",")}
		s.Run(version)
		servers = append(servers, s)
	}
	for _, s := range servers {
		s.Await()
	}
	return servers
}

// URL returns the address for clients. It does not change across restarts.
func (s *NATSServer) URL() string { return fmt.Sprintf("nats://127.0.0.1:%d", s.port) }

// Stop stops the server until Run is called again.
func (s *NATSServer) Stop() {
	s.t.Helper()
	if err := s.run.Stop(); err != nil {
		s.t.Errorf("testenv: stop NATS: %v", err)
	}
}

// Run stops the server if it is running, and starts the given version with the existing files.
func (s *NATSServer) Run(version string) {
	s.t.Helper()
	program := NATSBinary(s.t, version)
	if s.run == nil {
		s.t.Cleanup(func() { _ = s.run.Stop() }) // the server may already have stopped
	} else {
		s.Stop()
	}
	s.run = &process.Process{
		Name: "NATS " + version, Executable: program, Log: filepath.Join(s.dir, "log"),
		Args: append([]string{"-a", "127.0.0.1", "-p", fmt.Sprint(s.port), "-js", "-sd", filepath.Join(s.dir, "js")}, s.more...),
	}
	require(s.t, "start NATS", s.run.Start())
}

// NATSBinary returns the path of a released server's binary. If it cannot be built, the test is skipped, or fails in
// CI.
func NATSBinary(t testing.TB, version string) string {
	t.Helper()
	return Cached(t, "nats-server-"+version, "nats-server", func(dir string) {
		install := exec.CommandContext(t.Context(), "go", "install", "github.com/nats-io/nats-server/v2@"+version)
		install.Dir, install.Env = dir, append(os.Environ(), "GOBIN="+dir)
		if out, err := install.CombinedOutput(); err != nil {
			text := fmt.Sprintf("testenv: NATS %s cannot be built: %v\n%s", version, err, out)
			if os.Getenv("CI") != "" {
				t.Fatal(text)
			}
			t.Skip(text)
		}
	})
}

// Await waits until JetStream responds, which in a cluster requires a leader.
func (s *NATSServer) Await() {
	s.t.Helper()
	Eventually(s.t, "JetStream at "+s.URL(), func() bool {
		ctx, cancel := context.WithTimeout(s.t.Context(), time.Second)
		defer cancel()
		err := withJetStream(s.URL(), func(js jetstream.JetStream) error {
			_, err := js.AccountInfo(ctx)
			return err
		})
		return err == nil
	})
}
