package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"syscall"

	"github.com/jetboxhq/jetbox/internal/host/process"
)

// server is a nats-server as a process of its own.
type server struct {
	*daemon
	addr   string
	routes string // where it hears the other servers
	store  string

	older sync.Mutex // one copy of the store at a time: a slow machine ends a fault late
}

const serverConfig = `
server_name: %s
listen: %s
jetstream {
	store_dir: %q
	max_file_store: %s
	sync_interval: %s
}
%s`

// clusterConfig has no server reached by others than its peers' own links to it:
// what they tell one another about a third one leads nowhere.
const clusterConfig = `
cluster {
	name: nemesis
	listen: %s
	no_advertise: true
	advertise: "127.0.0.1:1"
	routes: [%s]
}
`

// fileStore is what the disk of a server holds: little enough to be filled.
const fileStore = "96MB"

func (l *lab) addServers(ctx context.Context) (err error) {
	for _, name := range l.plan.serverNames() {
		s := &server{store: l.path(name)}
		if s.addr, err = freeAddr(ctx); err != nil {
			return err
		}
		if s.routes, err = freeAddr(ctx); err != nil {
			return err
		}
		s.daemon = &daemon{Process: &process.Process{
			Name: name, Executable: l.bin.nats, Args: []string{"-c", l.path(name + ".conf")}, Log: l.path(name + ".log"),
		}}
		l.servers[name] = s
	}
	return nil
}

// configureServers comes after the links, which the servers' routes go through.
func (l *lab) configureServers() error {
	for name, s := range l.servers {
		text := fmt.Sprintf(serverConfig, name, s.addr, s.store, fileStore, l.syncInterval(), l.clusterOf(name))
		if err := os.WriteFile(l.path(name+".conf"), []byte(text), 0o600); err != nil {
			return err
		}
	}
	return nil
}

// clusterOf is empty for a server alone.
func (l *lab) clusterOf(name string) string {
	var urls []string
	for _, route := range l.plan.routeNames() {
		if strings.HasPrefix(route, link(name, "")) {
			urls = append(urls, "nats://"+l.links[route].Addr())
		}
	}
	if urls == nil {
		return ""
	}
	return fmt.Sprintf(clusterConfig, l.servers[name].routes, strings.Join(urls, ", "))
}

func (l *lab) syncInterval() string {
	if l.plan.SyncEach {
		return "always"
	}
	return "2m"
}

// copyStore copies the server's disk while the server stands still, as a
// snapshot of a volume would.
func (s *server) copyStore(ctx context.Context) error {
	if err := os.RemoveAll(s.copied()); err != nil {
		return err
	}
	if err := s.signal(syscall.SIGSTOP); err != nil {
		return err
	}
	err := os.CopyFS(s.copied(), os.DirFS(s.store))
	return errors.Join(err, s.signal(syscall.SIGCONT))
}

// restoreStore puts the older copy in the place of the store.
func (s *server) restoreStore() error {
	if err := os.RemoveAll(s.store); err != nil {
		return err
	}
	return os.Rename(s.copied(), s.store)
}

func (s *server) copied() string { return s.store + ".older" }
