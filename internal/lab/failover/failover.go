// Package failover runs a private Postgres whose primary can be replaced: by promoting a standby, by restoring a backup,
// or by loading a dump into a new cluster. Clients use one address that always leads to the current primary, like a
// virtual IP. The PostgreSQL binaries must be installed.
package failover

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"github.com/jetboxhq/jetbox/internal/host/localenv"
	"github.com/jetboxhq/jetbox/internal/lab/proxy"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// Postgres manages the primary, its standby and any former primaries. The methods that replace the primary must not be
// called concurrently.
type Postgres struct {
	dir      string
	env      []string
	settings []string
	url      string

	clients *proxy.Proxy // forwards client connections to the primary
	log     *proxy.Proxy // forwards the standby's replication connection to the primary

	primary, standby *Server
	servers          []*Server // all servers that have been started
	dirs             int       // the number of server directories created so far
}

// Server is one Postgres server with its data directory.
type Server struct {
	*localenv.Postgres
	dir string
}

// ownSettings retain the WAL that a standby or a restore may need, and make a standby reconnect quickly.
var ownSettings = []string{"wal_keep_size=1GB", "wal_retrieve_retry_interval=100ms"}

// Start starts the first primary, with its data under dir. The arguments env and settings also apply to all later servers.
// Clients can connect only while Run is running.
func Start(ctx context.Context, dir string, env []string, settings ...string) (*Postgres, error) {
	p := &Postgres{dir: dir, env: env, settings: slices.Concat(ownSettings, settings)}
	first, err := p.start(ctx, p.newDir())
	if err != nil {
		return nil, err
	}
	if p.clients, err = proxy.Listen(first.host()); err == nil {
		p.log, err = proxy.Listen(first.host())
	}
	if err != nil {
		return nil, errors.Join(err, p.Stop())
	}
	p.primary, p.url = first, first.at(p.clients.Addr())
	return p, nil
}

// Run forwards client and replication connections to the primary until ctx is done.
func (p *Postgres) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return p.clients.Run(ctx) })
	g.Go(func() error { return p.log.Run(ctx) })
	return g.Wait()
}

// URL returns the connection URL for the database "jetbox" on whichever server is currently the primary.
func (p *Postgres) URL() string { return p.url }

// Addr is the host and port of URL.
func (p *Postgres) Addr() string { return p.clients.Addr() }

// Kill stops the primary with the signal sig to simulate a crash. The primary's data is kept.
func (p *Postgres) Kill(sig syscall.Signal) error { return p.primary.kill(sig) }

// Restart starts the primary again after Kill. It retries for up to a minute, because the old server's child processes
// must exit first.
func (p *Postgres) Restart(ctx context.Context) error {
	for deadline := time.Now().Add(time.Minute); ; {
		again, err := p.start(ctx, p.primary.dir)
		if err == nil {
			p.lead(again)
			return nil
		}
		if time.Now().After(deadline) || !wait.Sleep(ctx, 200*time.Millisecond) {
			return err
		}
	}
}

// lead makes s the primary: it redirects client and replication connections to s, and closes the existing connections.
func (p *Postgres) lead(s *Server) {
	p.primary = s
	for _, link := range []*proxy.Proxy{p.clients, p.log} {
		link.Retarget(s.host())
		link.Cut()
	}
}

// Stop kills all servers, and keeps their data directories.
func (p *Postgres) Stop() error {
	var errs []error
	for _, s := range p.servers {
		errs = append(errs, s.kill(syscall.SIGQUIT))
	}
	return errors.Join(errs...)
}

func (p *Postgres) newDir() string {
	p.dirs++
	return filepath.Join(p.dir, fmt.Sprintf("postgres-%d", p.dirs))
}

func (p *Postgres) start(ctx context.Context, dir string, settings ...string) (*Server, error) {
	started, err := localenv.StartPostgresIn(ctx, dir, p.env, slices.Concat(p.settings, settings)...)
	if err != nil {
		return nil, err
	}
	s := &Server{Postgres: started, dir: dir}
	p.servers = append(p.servers, s)
	return s, nil
}

func (s *Server) host() string {
	_, after, _ := strings.Cut(s.URL(), "@")
	host, _, _ := strings.Cut(after, "/")
	return host
}

func (s *Server) at(host string) string { return strings.Replace(s.URL(), s.host(), host, 1) }

func (s *Server) data() string { return filepath.Join(s.dir, "postgres") }

// kill sends sig to the server and waits for it to exit. A second call does nothing.
func (s *Server) kill(sig syscall.Signal) error {
	if err := s.Signal(sig); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("kill postgres: %w", err)
	}
	return s.Stop()
}

func (s *Server) exec(ctx context.Context, sql string, to ...any) error {
	conn, err := pgx.Connect(ctx, s.URL())
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	if len(to) == 0 {
		_, err = conn.Exec(ctx, sql)
		return err
	}
	return conn.QueryRow(ctx, sql).Scan(to...)
}
