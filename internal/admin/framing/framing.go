// Package framing decides whether an HTTP connection can stay open after a chunked request.
//
// A request with both Content-Length and Transfer-Encoding may end at a different place for a proxy than for this server, so the
// connection must be closed after it (RFC 9112, section 6.1). net/http removes Content-Length from a chunked request, so
// a handler cannot detect this. The listener therefore records whether a connection has ever carried that header. Clients that only send chunks,
// such as .NET's PostAsJsonAsync, keep their connection.
package framing

import (
	"context"
	"net"
	"net/http"
	"sync/atomic"
)

// Watch returns a listener for srv whose connections stay open after chunked requests where that is safe.
func Watch(srv *http.Server, l net.Listener) net.Listener {
	srv.ConnContext = func(ctx context.Context, c net.Conn) context.Context { return context.WithValue(ctx, connKey{}, c) }
	return listener{l}
}

// MayBeAmbiguous reports whether r may have had both Content-Length and Transfer-Encoding. On a server that does not use Watch,
// it returns true for every chunked request.
func MayBeAmbiguous(r *http.Request) bool {
	c, watched := r.Context().Value(connKey{}).(*conn)
	return len(r.TransferEncoding) > 0 && (!watched || c.sawLength.Load())
}

type connKey struct{}

type listener struct{ net.Listener }

func (l listener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &conn{Conn: c}, nil
}

const lengthHeader = "content-length"

type conn struct {
	net.Conn
	matched   int // the length of the prefix of lengthHeader that the latest input matches
	sawLength atomic.Bool
}

func (c *conn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	for i := 0; i < n && c.matched < len(lengthHeader); i++ {
		switch lower := p[i] | 0x20; lower {
		case lengthHeader[c.matched]:
			c.matched++
		case lengthHeader[0]:
			// Restarting the match here is enough, because the first letter occurs nowhere else in the header name.
			c.matched = 1
		default:
			c.matched = 0
		}
	}
	if c.matched == len(lengthHeader) {
		c.sawLength.Store(true)
	}
	return n, err
}

// CloseWrite lets net/http deliver an error response before it closes the connection.
func (c *conn) CloseWrite() error {
	if tcp, ok := c.Conn.(*net.TCPConn); ok {
		return tcp.CloseWrite()
	}
	return nil
}
