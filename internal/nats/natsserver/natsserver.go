// Package natsserver runs a NATS server with JetStream inside this process. A Server is started and stopped by its
// caller, as in tests and benchmarks. A Disposable repairs itself by discarding its store.
package natsserver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/jetboxhq/jetbox/internal/host/datadir"
)

const (
	startTimeout = 60 * time.Second
	portTimeout  = 2 * time.Second

	// These files are in the data directory, beside the store.
	lockFile = "nats.lock"
	portFile = "nats.port"
)

// Server is a JetStream server inside this process. It syncs its files every two minutes, which is the default. Killing the
// process loses no messages. A power failure can lose messages, which the relay then republishes.
type Server struct {
	dir     string
	options server.Options

	mu      sync.Mutex
	running *server.Server // nil while the server is stopped
	unlock  func() error   // releases the data directory
}

// Start starts a server on the loopback interface that stores its data in dir. If port is 0, it reuses the previous
// port if that is free. The tune functions modify the server's options.
func Start(dir string, port int, tune ...func(*server.Options)) (*Server, error) {
	dir, err := datadir.Open(dir)
	if err != nil {
		return nil, fmt.Errorf("nats server: %w", err)
	}
	s := &Server{dir: dir, options: newOptions(dir, port, tune)}
	if err := s.Start(); err != nil {
		return nil, err
	}
	if err := datadir.NotePort(filepath.Join(dir, portFile), s.options.Port); err != nil {
		return nil, errors.Join(err, s.Stop())
	}
	return s, nil
}

// URL returns the address for clients on this machine. It does not change when the server is restarted.
func (s *Server) URL() string {
	return "nats://" + net.JoinHostPort("127.0.0.1", strconv.Itoa(s.options.Port))
}

// Port returns the port that the server listens on.
func (s *Server) Port() int { return s.options.Port }

// Origin returns a human-readable description of the server.
func (s *Server) Origin() string { return "NATS " + server.VERSION + ", embedded" }

// StoreDir returns the directory that contains the streams. Removing it while the server is stopped simulates a lost
// disk.
func (s *Server) StoreDir() string { return s.options.StoreDir }

// Start restarts a stopped server with its previous port and streams.
func (s *Server) Start() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.running != nil {
		return nil
	}
	unlock, err := datadir.Lock(filepath.Join(s.dir, lockFile))
	if err != nil {
		return fmt.Errorf("nats server: start: %w", err)
	}
	if s.running, err = run(s.options, func(slog.Level, string) {}); err != nil {
		return errors.Join(fmt.Errorf("nats server: start: %w", err), unlock())
	}
	s.options.Port, s.unlock = s.running.Addr().(*net.TCPAddr).Port, unlock
	return nil
}

// Stop stops the server and keeps its streams. A second call does nothing.
func (s *Server) Stop() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.running == nil {
		return nil
	}
	shutdown(s.running)
	s.running = nil
	if err := s.unlock(); err != nil {
		return fmt.Errorf("nats server: stop: %w", err)
	}
	return nil
}

// newOptions returns the options for a server that listens on the loopback interface and keeps its store in dir. Port 0
// means the port that it last used there, or any port if that one is taken.
func newOptions(dir string, port int, tune []func(*server.Options)) server.Options {
	if port == 0 {
		port = cmp.Or(datadir.LastPort(context.Background(), filepath.Join(dir, portFile)), server.RANDOM_PORT)
	}
	options := server.Options{
		ServerName: "jetbox", Host: "127.0.0.1", Port: port,
		JetStream: true, StoreDir: filepath.Join(dir, "nats"),
		NoSigs: true, DisableJetStreamBanner: true,
	}
	for _, f := range tune {
		f(&options)
	}
	return options
}

// run starts a server that passes its log lines to write, and waits until it accepts connections.
//
// It retries briefly if the port is in use. A child process has a copy of every socket between fork and exec, so a socket
// that this process has just closed may still be listening.
func run(options server.Options, write func(slog.Level, string)) (*server.Server, error) {
	for deadline := time.Now().Add(portTimeout); ; {
		// No sleep is needed between attempts: runOnce waits at least 100 ms before it reports that the port is in use.
		s, err := runOnce(options, write)
		if err == nil || !strings.Contains(err.Error(), syscall.EADDRINUSE.Error()) || time.Now().After(deadline) {
			return s, err
		}
	}
}

func runOnce(options server.Options, write func(slog.Level, string)) (*server.Server, error) {
	s, err := server.NewServer(&options)
	if err != nil {
		return nil, err
	}
	log := serverLog{write: write, fatal: make(chan string, 1)}
	s.SetLogger(log, false, false)
	s.Start()
	for deadline := time.Now().Add(startTimeout); !s.ReadyForConnections(100 * time.Millisecond); {
		select {
		case reason := <-log.fatal:
			shutdown(s)
			return nil, errors.New(reason)
		default:
		}
		if time.Now().After(deadline) {
			shutdown(s)
			return nil, fmt.Errorf("not ready after %v", startTimeout)
		}
	}
	return s, nil
}

func shutdown(s *server.Server) {
	s.Shutdown()
	s.WaitForShutdown()
}
