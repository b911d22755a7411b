package handlers

import (
	"net/http"
	"time"
)

// If a peer disappears without closing the connection, TCP keeps retransmitting for 15 minutes. With HTTP/2, all requests share
// one connection, so every message would use up its attempts on the dead connection. This file prevents that by pinging the
// peer, and by switching to new connections after a timeout (HTTP.leave).

// The constant "silence" is how long a connection may receive nothing before it is pinged. If the ping times out, the
// connection is closed and its requests fail. The timeout is long, because some servers do not respond to pings while a
// handler occupies their only thread.
const (
	silence     = 5 * time.Second
	pingTimeout = 10 * time.Second
)

func (h *HTTP) currentClient() *http.Client {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.client
}

// leave replaces the given HTTP client after one of its requests has timed out, so that later requests use new
// connections. Requests in flight are not interrupted.
func (h *HTTP) leave(old *http.Client) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if t, ok := old.Transport.(*http.Transport); ok && h.client == old {
		h.client = &http.Client{Transport: t.Clone(), CheckRedirect: old.CheckRedirect}
	}
	old.CloseIdleConnections()
}
