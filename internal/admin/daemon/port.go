package daemon

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"sync/atomic"
)

// Port is a daemon's HTTP server. It answers health checks while the daemon is still starting, because waiting for Postgres or running
// a migration can take longer than a liveness probe allows. Other requests wait until the daemon has started.
type Port struct {
	Addr    net.Addr
	Handler http.Handler // must be set before Run is called

	started  context.Context // done when Run has been called
	start    context.CancelFunc
	stop     context.CancelFunc
	ended    chan struct{} // closed when err has been set
	err      error
	draining atomic.Bool // Run has returned
}

// Open starts serving on addr. Calling it before any service starts detects a port conflict early. The caller must call Close.
func Open(ctx context.Context, addr string, log *slog.Logger) (*Port, error) {
	ln, err := listen(ctx, addr)
	if err != nil {
		return nil, err
	}
	p := &Port{Addr: ln.Addr(), ended: make(chan struct{})}
	ctx, p.stop = context.WithCancel(context.WithoutCancel(ctx))
	p.started, p.start = context.WithCancel(context.WithoutCancel(ctx))
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { p.serve(ctx, w, r) })
	go func() {
		defer close(p.ended)
		p.err = HTTP{Listener: ln, Handler: handler, Logger: log}.Run(ctx)
	}()
	return p, nil
}

func (p *Port) serve(ctx context.Context, w http.ResponseWriter, r *http.Request) {
	if r.URL.Path != "/healthz" && r.URL.Path != "/readyz" {
		select {
		case <-p.started.Done():
		case <-ctx.Done():
		case <-r.Context().Done():
			return
		}
	}
	draining := p.draining.Load()
	if draining {
		w.Header().Set("Connection", "close")
	}
	switch {
	case draining && r.URL.Path == "/readyz":
		writeJSON(w, http.StatusServiceUnavailable, report{Parts: map[string]string{"process": "stopping"}})
	case p.started.Err() != nil:
		p.Handler.ServeHTTP(w, r)
	case r.URL.Path == "/healthz":
		alive(w, r)
	default:
		writeJSON(w, http.StatusServiceUnavailable, report{Parts: map[string]string{"process": "starting"}})
	}
}

// Run starts passing requests to Handler, and returns when ctx is done or the server fails. From then on /readyz fails, but other
// requests are served until Close is called.
func (p *Port) Run(ctx context.Context) error {
	p.start()
	defer p.draining.Store(true)
	select {
	case <-ctx.Done():
		return nil
	case <-p.ended:
		return p.err
	}
}

// Close stops the server and waits for it to shut down.
func (p *Port) Close() {
	p.stop()
	<-p.ended
}
