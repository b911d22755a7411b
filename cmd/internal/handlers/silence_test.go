package handlers

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// road is a TCP proxy that can go silent: its existing connections then stay open, but no longer carry data.
type road struct {
	net.Listener
	to     string
	dialed atomic.Int32
	silent atomic.Int32 // how many of the oldest connections have stopped carrying data
	ends   sync.WaitGroup
}

func newRoad(t *testing.T, to string) *road {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	r := &road{Listener: l, to: to}
	r.ends.Go(r.serve)
	t.Cleanup(func() { _ = l.Close(); r.ends.Wait() })
	return r
}

func (r *road) serve() {
	for {
		in, err := r.Accept()
		if err != nil {
			return
		}
		n := r.dialed.Add(1)
		out, err := net.Dial("tcp", r.to)
		if err != nil {
			_ = in.Close()
			continue
		}
		carry := func(to, from net.Conn) {
			defer to.Close()
			buf := make([]byte, 32<<10)
			for {
				k, err := from.Read(buf)
				if err != nil {
					return
				}
				if n > r.silent.Load() {
					_, _ = to.Write(buf[:k])
				}
			}
		}
		r.ends.Go(func() { carry(out, in) })
		r.ends.Go(func() { carry(in, out) })
	}
}

// The endpoint's host disappears without closing its connections. Only a new connection reaches the host that replaces it.
func TestHTTP_LeavesASilentConnection(t *testing.T) {
	t.Parallel()
	for _, http2 := range []bool{false, true} {
		server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(w, r.Body)
		}))
		server.EnableHTTP2 = http2
		server.StartTLS()
		t.Cleanup(server.Close)
		r := newRoad(t, server.Listener.Addr().String())
		h, err := NewHTTP(HTTPConfig{URL: "https://" + r.Addr().String() + "/hook"})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(h.Close)
		trusted := x509.NewCertPool()
		trusted.AddCert(server.Certificate())
		h.client.Transport.(*http.Transport).TLSClientConfig = &tls.Config{RootCAs: trusted, MinVersion: tls.VersionTLS13}
		call := func(limit time.Duration) error {
			ctx, cancel := context.WithTimeout(t.Context(), limit)
			defer cancel()
			_, err := h.Call(ctx, message())
			return err
		}
		if err := call(time.Minute); err != nil {
			t.Fatal(err)
		}
		r.silent.Store(r.dialed.Load())
		if err := call(time.Second); err == nil {
			t.Errorf("HTTP/2 %t: an answer came over a silent connection", http2)
		}
		if err := call(time.Minute); err != nil {
			t.Errorf("HTTP/2 %t: the second attempt ended with %v, want a new connection", http2, err)
		}
	}
}

func TestHTTP_NoticesASilentConnectionLongBeforeTheTimeout(t *testing.T) {
	t.Parallel()
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	server.EnableHTTP2 = true
	server.StartTLS()
	t.Cleanup(server.Close)
	r := newRoad(t, server.Listener.Addr().String())
	h, err := NewHTTP(HTTPConfig{URL: "https://" + r.Addr().String() + "/hook"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(h.Close)
	transport := h.client.Transport.(*http.Transport)
	transport.TLSClientConfig = server.Client().Transport.(*http.Transport).TLSClientConfig
	transport.HTTP2.SendPingTimeout /= 20 // so that the test is fast
	transport.HTTP2.PingTimeout /= 20
	if _, err := h.Call(t.Context(), message()); err != nil {
		t.Fatal(err)
	}
	r.silent.Store(r.dialed.Load())
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if _, err := h.Call(ctx, message()); err == nil || ctx.Err() != nil {
		t.Errorf("Call = %v, want an error before the timeout", err)
	}
}
