// Package fleet coordinates processes that share a Postgres database so that they use one embedded NATS server, which
// needs no separate operation.
//
// Each process runs its own NATS server. The process whose relay becomes the leader writes its server's address to
// jetbox.broker, and the workers of all processes connect to it. If that process exits, another relay becomes the
// leader, and the workers move to its server. The old server's messages are still in the outbox, and the new leader
// republishes the unfinished ones.
//
// A process that cannot dial the leader's server carries the same TLS connection through Postgres, using package tunnel. Each
// member's tunnel endpoint is named after its certificate.
//
// The address is valid only while the leader's process is connected to the same database, so a copy of the database
// never uses the original's server. A process whose server cannot store messages does not become the leader.
//
// A connection never reconnects to another server automatically, although nats.go supports that. Acknowledgements for
// messages in flight would go to the new server, and because both servers number their messages from 1, it would delete
// unprocessed messages. Instead, the Member closes the connection, and its user dials again.
package fleet

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/nats/fleet/tunnel"
	"github.com/jetboxhq/jetbox/internal/nats/natsserver"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// Config describes a member.
type Config struct {
	// DB is the database that the members share.
	DB *pgx.ConnConfig
	// BeforeConnect is called before each connection to DB. It may be nil.
	BeforeConnect database.BeforeConnect
	// Owner is the unique name of this process's relay, as in its RelayConfig.
	Owner string
	// Dir is the directory for the server's streams, port and token.
	Dir string
	// Advertise is the host and port at which the members on other machines reach the server. If it is empty, the server listens
	// only on the loopback interface, and they reach it through Postgres. An IP address without a port means any free port.
	Advertise string
	Logger    *slog.Logger
	// Moved is called when the streams have moved to another server. It may be nil.
	Moved func(Login)
}

// Login holds what a NATS client needs to connect.
type Login struct {
	URL         string // includes the token
	Certificate string // the PEM certificate to trust, or empty if TLS is not used
}

// Member represents this process in the fleet.
type Member struct {
	cfg    Config
	server *natsserver.Disposable
	own    address
	tunnel *tunnel.Endpoint
	spare  spare
	// retryDirect is how often the direct route is tried while connections go through Postgres.
	retryDirect time.Duration
	// outOfReach is how long Dial tries the leader's address before reporting it as unreachable.
	outOfReach time.Duration
	// handOverTimeout is how long a leader that is stopping waits for its successor.
	handOverTimeout time.Duration

	mu     sync.Mutex
	at     address         // the leader's address, or zero if it is not known yet
	here   context.Context // cancelled when the leader's address changes
	move   context.CancelFunc
	conns  map[*nats.Conn]Route // the open connections to the leader's server
	route  Route                // empty until this process has connected to the leader's server
	ending bool                 // the process is shutting down, so its connections no longer follow the leader
	// unreachable is why this process cannot connect to the leader's address. It is nil until the failure has lasted for
	// outOfReach.
	unreachable error
	// unread is why this process cannot read the leader's address from Postgres, or nil if it can.
	unread error

	changed chan struct{} // signals the report loop that the member's route or problem may have changed
}

// New returns a member. It does no I/O.
func New(cfg Config) *Member {
	m := &Member{
		cfg: cfg, outOfReach: outOfReach, handOverTimeout: 5 * time.Second, retryDirect: time.Minute,
		conns: map[*nats.Conn]Route{}, changed: make(chan struct{}, 1), unread: errUnread,
	}
	m.here, m.move = context.WithCancel(context.Background())
	return m
}

// Start starts the member's server. If the disk is full, Run starts the server later. The caller must call Close.
func (m *Member) Start() (err error) {
	m.server, m.own, err = startServer(m.cfg)
	m.tunnel = tunnel.New(m.own.Certificate, func() (net.Conn, error) {
		return direct(context.Background())(strings.TrimPrefix(m.loopback().URL, "nats://"))
	})
	return err
}

// Address returns the URL of the member's own server, without the token.
func (m *Member) Address() string { return m.own.URL }

// Login returns the credentials for the member's own server. It returns the zero value if m is nil.
func (m *Member) Login() Login {
	if m == nil {
		return Login{}
	}
	return m.own.login()
}

// Close stops the member's server.
func (m *Member) Close() error {
	m.spare.drop()
	return errors.Join(m.tunnel.Close(context.Background(), nil), m.server.Close())
}

// Run calls do. While do runs, Run follows the leader and restarts the member's server if its store fails. If this process
// is the leader when do returns, Run waits until another process has taken over, so that no worker loses its server.
func (m *Member) Run(ctx context.Context, do func(context.Context) error) error {
	following, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	defer context.AfterFunc(ctx, m.settle)()
	var background sync.WaitGroup
	background.Go(func() { m.follow(following) })
	background.Go(func() { m.report(following) })
	background.Go(func() { m.server.Run(following, func() { wait.Signal(m.changed) }) })
	working, finish := context.WithCancel(ctx)
	background.Go(func() { m.preferDirect(working) })
	err := do(ctx)
	finish()
	m.settle()
	m.handOver(following)
	stop()
	background.Wait()
	return err
}

// settle stops this process's connections from following the leader, so that its worker can acknowledge the messages in
// flight and receives no new ones.
func (m *Member) settle() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.ending = true
}

// handOver waits until another process has announced its server, and the workers have left this one. It waits for a few
// seconds at most, and not at all if no other process is there to take over.
func (m *Member) handOver(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, m.handOverTimeout)
	defer cancel()
	if !m.leads() || m.others(ctx) == 0 {
		return
	}
	m.mu.Lock()
	here := m.here
	m.mu.Unlock()
	select {
	case <-here.Done():
	case <-ctx.Done():
		return
	}
	for m.server.Clients() > 0 && wait.Sleep(ctx, 20*time.Millisecond) {
	}
}

// leads reports whether this process is the leader.
func (m *Member) leads() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.at.Owner == m.cfg.Owner
}
