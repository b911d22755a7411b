// Package proxy is a TCP proxy on the loopback interface that injects faults, so that the demo and the tests can kill a
// process between two steps. It can hold back traffic in one direction, cut connections, add latency, or drop a COMMIT
// or its reply. It never modifies the data, and inspects it only to find the ends of transactions.
package proxy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// Direction is the direction of traffic through a proxy.
type Direction int

// ToServer carries queries, publishes and acks. ToClient carries replies and deliveries.
const (
	ToServer Direction = iota
	ToClient
)

// Proxy forwards connections to one server.
type Proxy struct {
	listener net.Listener

	mu     sync.Mutex // guards the fields below
	target string
	links  map[*link]struct{}
	gates  [2]chan struct{} // one channel per direction, which is closed while traffic may pass
	delay  time.Duration    // added to each read
	slice  int              // the maximum bytes per write, or 0 for no limit
	losing [2]int           // how many COMMITs, and how many replies to them, to drop
	lost   int

	transactions atomic.Int64
}

// Listen opens a port that proxies to target, which is a host and port or the path of a socket. Nothing is forwarded until Run
// is called.
func Listen(target string) (*Proxy, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, fmt.Errorf("proxy: listen: %w", err)
	}
	open := make(chan struct{})
	close(open)
	return &Proxy{listener: l, target: target, links: map[*link]struct{}{}, gates: [2]chan struct{}{open, open}}, nil
}

// Addr returns the address that clients use instead of the server's.
func (p *Proxy) Addr() string { return p.listener.Addr().String() }

// Run forwards until ctx is done, then closes every connection.
func (p *Proxy) Run(ctx context.Context) error {
	var links sync.WaitGroup
	defer links.Wait()
	defer context.AfterFunc(ctx, func() { p.listener.Close() })()
	for {
		client, err := p.listener.Accept()
		if errors.Is(err, net.ErrClosed) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("proxy: accept: %w", err)
		}
		links.Go(func() { p.carry(ctx, client) })
	}
}

// Hold buffers the traffic in direction d until Release is called. If the sending process is killed, its buffered data
// is dropped.
func (p *Proxy) Hold(d Direction) {
	p.mu.Lock()
	defer p.mu.Unlock()
	select {
	case <-p.gates[d]:
		p.gates[d] = make(chan struct{})
	default:
	}
}

// Release forwards the held traffic and stops holding.
func (p *Proxy) Release(d Direction) {
	p.mu.Lock()
	defer p.mu.Unlock()
	select {
	case <-p.gates[d]:
	default:
		close(p.gates[d])
	}
}

// Slow delays every read, and forwards at most slice bytes per write. Zero values disable the delay and the limit.
func (p *Proxy) Slow(delay time.Duration, slice int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.delay, p.slice = delay, slice
}

// Retarget sends new connections to another server.
func (p *Proxy) Retarget(target string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.target = target
}

// Cut closes every connection; new ones are accepted.
func (p *Proxy) Cut() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for l := range p.links {
		l.cut()
	}
}

type link struct {
	ends  [2]net.Conn // the server's and the client's socket, indexed by the Direction that leads to them
	ended chan struct{}
	cut   func()
	deaf  bool // drop the next reply and close the link
}

// carry forwards one connection until either side closes it, Cut is called, or ctx is done.
func (p *Proxy) carry(ctx context.Context, client net.Conn) {
	p.mu.Lock()
	target := p.target
	p.mu.Unlock()
	network := "tcp"
	if strings.HasPrefix(target, "/") {
		network = "unix"
	}
	server, err := net.Dial(network, target)
	if err != nil {
		client.Close() // the client sees that the server is unavailable
		return
	}
	l := &link{ends: [2]net.Conn{server, client}, ended: make(chan struct{})}
	l.cut = sync.OnceFunc(func() {
		close(l.ended)
		client.Close()
		server.Close()
	})
	p.mu.Lock()
	p.links[l] = struct{}{}
	p.mu.Unlock()
	defer func() {
		p.mu.Lock()
		delete(p.links, l)
		p.mu.Unlock()
	}()
	defer context.AfterFunc(ctx, l.cut)()
	var both sync.WaitGroup
	both.Go(func() { p.pump(l, ToServer) })
	both.Go(func() { p.pump(l, ToClient) })
	both.Wait()
}

// pump copies data in one direction until either end closes.
func (p *Proxy) pump(l *link, d Direction) {
	defer l.cut()
	buf := make([]byte, 32<<10)
	for {
		n, err := l.ends[1-d].Read(buf)
		if n > 0 && !p.pass(l, d, buf[:n]) || err != nil {
			return
		}
	}
}

// pass writes b in direction d once it is no longer held. It returns false if the link has been closed.
func (p *Proxy) pass(l *link, d Direction, b []byte) bool {
	if d == ToClient && !bytes.Equal(b, transactionEnd) { // by itself, that message answers a ping that starts no transaction
		p.transactions.Add(int64(bytes.Count(b, transactionEnd)))
	}
	p.mu.Lock()
	delay, slice, keeps := p.delay, p.slice, p.keeps(l, d, b)
	p.mu.Unlock()
	if !keeps || delay > 0 && !before(l.ended, time.After(delay)) {
		return false
	}
	p.mu.Lock()
	gate := p.gates[d]
	p.mu.Unlock()
	if !before(l.ended, gate) {
		return false
	}
	if slice == 0 {
		slice = len(b)
	}
	for part := range slices.Chunk(b, slice) {
		if _, err := l.ends[d].Write(part); err != nil {
			return false
		}
	}
	return true
}

func before[T any](ended <-chan struct{}, c <-chan T) bool {
	select {
	case <-c:
		return true
	case <-ended:
		return false
	}
}
