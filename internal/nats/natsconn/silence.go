package natsconn

import (
	"context"
	"net"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/wait"
)

// Watch returns wait.ErrCutOff when the server behind nc has gone silent, or nil when ctx is done. It works with any options of nc,
// which the application may have dialed.
func Watch(ctx context.Context, nc *nats.Conn) error {
	return wait.Silence(ctx, "NATS", nc.FlushWithContext)
}

// dropSilentServers makes the client disconnect from a server that has sent nothing for wait.MaxSilence. Pings alone cannot do that while the
// client is busy: once the socket's buffer is full, a blocked write holds the lock that the pings need. It must be the last option.
func dropSilentServers(o *nats.Options) error {
	o.PingInterval, o.MaxPingsOut = wait.MaxSilence/4, max(o.MaxPingsOut, 3)
	dialer := o.CustomDialer
	if dialer == nil && o.Dialer != nil {
		dialer = o.Dialer
	} else if dialer == nil {
		dialer = &net.Dialer{Timeout: o.Timeout}
	}
	o.CustomDialer = watchingDialer{dialer}
	return nil
}

type watchingDialer struct{ nats.CustomDialer }

// Dial is called by nats.go.
func (d watchingDialer) Dial(network, address string) (net.Conn, error) {
	conn, err := d.CustomDialer.Dial(network, address)
	if err != nil {
		return nil, err
	}
	return watchedConn{conn}, nil
}

// SkipTLSHandshake delegates to the application's dialer.
func (d watchingDialer) SkipTLSHandshake() bool {
	own, ok := d.CustomDialer.(interface{ SkipTLSHandshake() bool })
	return ok && own.SkipTLSHandshake()
}

type watchedConn struct{ net.Conn }

// Read closes the socket if nothing arrives in time, which also ends a blocked write.
func (c watchedConn) Read(b []byte) (int, error) {
	timer := time.AfterFunc(wait.MaxSilence, func() { _ = c.Close() }) // fails only if the socket is already closed
	n, err := c.Conn.Read(b)
	if !timer.Stop() {
		return n, nats.ErrStaleConnection
	}
	return n, err
}
