// Package fleet has several processes that share a Postgres use one NATS server, without anybody to run that server.
//
// Each process has a NATS server of its own. The process whose relay takes the lead writes the address of its server into
// jetbox.broker, and the workers of all processes connect there. If that process ends, another relay takes the lead, and
// the workers move on to its server. What the old server held is in the outbox, and the new leader publishes again
// what has not ended.
//
// The address is valid only while the leader's process is connected to the same database, so a copy of the database never
// uses the original's server. A process whose server cannot store messages does not become the leader.
//
// A connection never moves to another server by itself, as those of nats.go can. Acknowledgements of what is in hand
// would go to the new server, and as both servers count the messages of a stream from 1, it would drop messages that
// nobody has processed. So a Member closes the connection, and its user dials again.
package fleet

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/natsserver"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// Config describes a member.
type Config struct {
	// DB is the database that the members share.
	DB *pgx.ConnConfig
	// BeforeConnect is called before each connection to DB. It may be nil.
	BeforeConnect database.BeforeConnect
	// Owner is the name of this process' relay, as its RelayConfig has it. No other process has it.
	Owner string
	// Dir keeps the streams, the port and the token of the server.
	Dir string
	// Advertise is the host and port at which the members on other machines reach the server. Empty means that all
	// members are on this machine, and the server listens only on the loopback.
	Advertise string
	Logger    *slog.Logger
	// Moved is called when another server has the streams. Nil is allowed.
	Moved func(Login)
}

// Login is how a NATS client connects.
type Login struct {
	URL         string // with the token
	Certificate string // to trust, in PEM; empty: no TLS
}

// Member is one of the processes.
type Member struct {
	cfg    Config
	server *natsserver.Disposable
	own    address
	// outOfReach is how long Dial tries the leader's address before reporting it as unreachable.
	outOfReach time.Duration
	// handOverTimeout is how long a leader that is stopping waits for its successor.
	handOverTimeout time.Duration

	mu     sync.Mutex
	at     address         // of the server of the process that leads; zero: not known yet
	here   context.Context // done when at changes
	move   context.CancelFunc
	conns  map[*nats.Conn]bool // to at
	ending bool                // connections stay as they are
	// unreachable is why this process cannot connect to the leader's address. It is nil until the failure has lasted for
	// outOfReach.
	unreachable error

	cutOff  chan complaints // follow sends Lead the number of members that cannot reach this server
	changed chan struct{}   // tells report that the member's problem may have changed
}

// New returns a member. It does no I/O.
func New(cfg Config) *Member {
	m := &Member{
		cfg: cfg, outOfReach: outOfReach, handOverTimeout: 5 * time.Second,
		conns: map[*nats.Conn]bool{}, cutOff: make(chan complaints, 1), changed: make(chan struct{}, 1),
	}
	m.here, m.move = context.WithCancel(context.Background())
	return m
}

// Start starts the member's server. If the disk is full, Run starts the server later. The caller calls Close.
func (m *Member) Start() (err error) {
	m.server, m.own, err = startServer(m.cfg)
	return err
}

// Address is that of the member's own server, without the token.
func (m *Member) Address() string { return m.own.URL }

// Login is for the member's own server. It is empty if m is nil.
func (m *Member) Login() Login {
	if m == nil {
		return Login{}
	}
	return m.own.login()
}

// Close stops the member's server.
func (m *Member) Close() error { return m.server.Close() }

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
	err := do(ctx)
	m.settle()
	m.handOver(following)
	stop()
	background.Wait()
	return err
}

// settle keeps the connections of this process where they are: its worker acknowledges what it has in hand, and takes
// nothing new.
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

// leads reports whether the members use the server of this process.
func (m *Member) leads() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.at.Owner == m.cfg.Owner
}
