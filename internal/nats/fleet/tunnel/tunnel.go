// Package tunnel carries connections through LISTEN and NOTIFY, for processes that can reach only Postgres.
//
// Every user of the database can read and send notifications, so a tunnel is no more trustworthy than a public network, and
// its users must run TLS over it. Nothing is retransmitted: if a notification is lost, the connection is closed.
package tunnel

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/wait"
)

const (
	// sendEvery is the shortest interval between two statements. Each uses a transaction ID, and briefly holds the lock that
	// serializes all commits that notify.
	sendEvery = 2 * time.Millisecond
	// maxLinks limits the connections that an endpoint accepts.
	maxLinks    = 1024
	dialTimeout = 3 * time.Second
)

var (
	errNoAnswer = errors.New("the other process did not answer")
	errRefused  = errors.New("the other process refused the connection")
)

// Endpoint is one process's end of all of its tunneled connections. Data moves only during calls of Carry. Listen, Carry and Close
// must not be called concurrently.
type Endpoint struct {
	channel  string
	accept   func() (net.Conn, error)
	maxUsage float64
	pending  chan struct{} // signals that a link has a frame to send
	sentAt   time.Time
	copying  sync.WaitGroup

	mu      sync.Mutex // guards the fields below, and the state of every link
	links   map[string]*link
	blocked error // set while the notification queue is too full
	closed  bool
}

// New returns an endpoint that other processes can dial by its name, which must be unique. It joins each incoming connection to the
// connection that accept returns. If accept is nil, the endpoint can only dial.
func New(name string, accept func() (net.Conn, error)) *Endpoint {
	return &Endpoint{channel: channelOf(name), accept: accept, maxUsage: maxUsage, pending: make(chan struct{}, 1), links: map[string]*link{}}
}

func channelOf(name string) string { return fmt.Sprintf("jetbox_%.16x", sha256.Sum256([]byte(name))) }

// listenSQL sets a timeout, because the session of a frozen process would otherwise block the notification queue.
const listenSQL = `SET tcp_user_timeout = '30s'; SET synchronous_commit = off; LISTEN `

// Listen prepares a session for Carry.
func (e *Endpoint) Listen(ctx context.Context, conn *pgx.Conn) error {
	return database.Exec(ctx, conn, "listen for tunneled connections", listenSQL+e.channel)
}

// Carry sends and receives data on conn. It returns nil once d has passed, or a notification has arrived on another channel.
// After an error, the caller can continue with a new session.
func (e *Endpoint) Carry(ctx context.Context, conn *pgx.Conn, d time.Duration) error {
	for end := time.Now().Add(d); time.Now().Before(end); {
		if err := e.send(ctx, conn); err != nil {
			return err
		}
		if other, err := e.receive(ctx, conn, end); other || err != nil {
			return err
		}
	}
	return nil
}

// receive handles notifications until it is time to send, or until the deadline. It reports whether it has stopped for a
// notification on another channel.
func (e *Endpoint) receive(ctx context.Context, conn *pgx.Conn, deadline time.Time) (other bool, err error) {
	waiting, interrupt := context.WithDeadline(ctx, deadline)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer interrupt()
	watcher.Go(func() {
		select {
		case <-e.pending:
			wait.Sleep(waiting, sendEvery-time.Since(e.sentAt))
			interrupt()
		case <-waiting.Done():
		}
	})
	for {
		n, err := conn.WaitForNotification(waiting)
		switch {
		case n != nil && n.Channel != e.channel:
			return true, nil
		case n != nil:
			if f, ok := parseFrame(n.Payload); ok {
				e.dispatch(f)
			}
		case waiting.Err() != nil && !conn.IsClosed():
			return false, ctx.Err()
		default:
			return false, fmt.Errorf("wait for a notification: %w", err)
		}
	}
}

// dispatch passes f to its link, or opens the link that f asks for.
func (e *Endpoint) dispatch(f frame) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if l := e.links[f.link]; l != nil {
		l.receive(f)
	} else if f.kind == kindOpen && e.accept != nil && len(e.links) < maxLinks {
		e.addLink(f.link, f.from, kindData, e.accept)
	}
}

// Dial connects to the endpoint with the given name. The connection is closed if nothing arrives for wait.MaxSilence, so its
// user has to send pings.
func (e *Endpoint) Dial(ctx context.Context, name string) (net.Conn, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, dialTimeout, errNoAnswer)
	defer cancel()
	near, far := net.Pipe()
	e.mu.Lock()
	if e.closed {
		e.mu.Unlock()
		return nil, net.ErrClosed
	}
	l := e.addLink(rand.Text(), channelOf(name), kindOpen, func() (net.Conn, error) { return far, nil })
	e.mu.Unlock()
	select {
	case <-l.answered:
		return near, nil
	case <-ctx.Done():
		l.end(context.Cause(ctx))
	case <-l.open.Done():
	}
	return nil, context.Cause(l.open)
}

// Close closes all connections. Unless conn is nil, it tells the peers, which otherwise find out after wait.MaxSilence.
func (e *Endpoint) Close(ctx context.Context, conn *pgx.Conn) error {
	e.mu.Lock()
	e.closed = true
	for _, l := range e.links {
		l.end(net.ErrClosed)
	}
	e.mu.Unlock()
	e.copying.Wait()
	if conn == nil {
		return nil
	}
	return e.send(ctx, conn)
}
