package handlers

import (
	"net/http"
	"time"
)

// If a peer disappears without closing the connection, TCP keeps retransmitting for 15 minutes. With HTTP/2 all requests share one
// connection, so every message would use up its attempts on it. Pings and HTTP.leave prevent that.

// A connection that has received nothing for the duration of silence is pinged. If the ping times out, the connection is closed and
// its requests fail. The timeout is long, because some servers do not respond to pings while a handler occupies their only thread.
const (
	silence     = 5 * time.Second
	pingTimeout = 10 * time.Second
)

func (h *HTTP) currentClient() *http.Client {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.client
}

// leave switches to a new client after a request on old has timed out, so that later requests use new connections. Requests in
// flight continue.
func (h *HTTP) leave(old *http.Client) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if t, ok := old.Transport.(*http.Transport); ok && h.client == old {
		h.client = &http.Client{Transport: t.Clone(), CheckRedirect: old.CheckRedirect}
	}
	old.CloseIdleConnections()
}
