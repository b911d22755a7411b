package daemon

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/jetboxhq/jetbox/internal/admin/framing"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// HTTP is a Service that serves Handler on Listener.
type HTTP struct {
	Listener net.Listener
	Handler  http.Handler
	Logger   *slog.Logger
}

func listen(ctx context.Context, addr string) (net.Listener, error) {
	ln, err := new(net.ListenConfig).Listen(ctx, "tcp", addr)
	if errors.Is(err, syscall.EADDRINUSE) {
		// addr must be well-formed, because Listen would otherwise have returned a different error.
		host, _, _ := net.SplitHostPort(addr)
		return nil, fmt.Errorf("HTTP_ADDR: %s is in use by another process: choose another port, or use --http-addr %s to pick a free one",
			addr, net.JoinHostPort(host, "0"))
	}
	if err != nil {
		return nil, fmt.Errorf("HTTP_ADDR: %w", err)
	}
	return ln, nil
}

// Run serves until ctx is done. Requests in flight then have 5 s to finish.
func (h HTTP) Run(ctx context.Context) error {
	var open atomic.Int64
	srv := &http.Server{
		Handler:           farewell(ctx, h.Handler),
		ReadHeaderTimeout: 5 * time.Second,
		ReadTimeout:       30 * time.Second,
		WriteTimeout:      2 * time.Minute, // long enough for a client that is waiting for a job's result
		IdleTimeout:       2 * time.Minute,
		MaxHeaderBytes:    16 << 10,
		ErrorLog:          slog.NewLogLogger(h.Logger.Handler(), slog.LevelWarn),
		ConnState: func(_ net.Conn, s http.ConnState) {
			open.Add(map[http.ConnState]int64{http.StateNew: 1, http.StateClosed: -1, http.StateHijacked: -1}[s])
		},
	}
	ended := make(chan error, 1)
	defer context.AfterFunc(ctx, func() {
		ctx := context.WithoutCancel(ctx)
		_ = h.Listener.Close() // refuse new connections; this also makes Serve return
		for begin := time.Now(); open.Load() > 0 && time.Since(begin) < lastRequests; {
			wait.Sleep(ctx, 20*time.Millisecond)
		}
		grace, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		err := srv.Shutdown(grace)
		if err != nil {
			err = srv.Close()
		}
		ended <- err
	})()
	if err := srv.Serve(framing.Watch(srv, h.Listener)); ctx.Err() == nil {
		return fmt.Errorf("serve http: %w", err)
	}
	return <-ended
}

// lastRequests is how long existing connections stay open after a shutdown begins. Closing them immediately would drop requests that
// are already on their way.
const lastRequests = 2 * time.Second

// farewell adds Connection: close to every response once ctx is done.
func farewell(ctx context.Context, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if ctx.Err() != nil {
			w.Header().Set("Connection", "close")
		}
		next.ServeHTTP(w, r)
	})
}

// Part is a component whose readiness /readyz reports.
type Part struct {
	Name  string
	Ready func(ctx context.Context) error
	// Spare means that the daemon counts as ready without this part, as long as at least one part is ready.
	Spare bool
}

// HandleHealth registers the monitoring endpoints:
//
//   - /healthz succeeds if the process responds. It checks no dependencies, so that a database outage does not get every process
//     restarted.
//   - /readyz lists the state of each part, and returns 503 if a required part is not ready.
//   - /metrics serves Prometheus metrics.
func HandleHealth(mux *http.ServeMux, metrics prometheus.Gatherer, parts ...Part) {
	mux.HandleFunc("GET /healthz", alive)
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, r *http.Request) {
		now, code := readiness(r.Context(), parts), http.StatusOK
		if !now.Ready {
			code = http.StatusServiceUnavailable
		}
		writeJSON(w, code, now)
	})
	mux.Handle("GET /metrics", promhttp.HandlerFor(metrics, promhttp.HandlerOpts{}))
}

func alive(w http.ResponseWriter, _ *http.Request) {
	writeJSON(w, http.StatusOK, map[string]string{"status": "ok"})
}

type report struct {
	Ready bool              `json:"ready"`
	Parts map[string]string `json:"parts"`
}

func readiness(ctx context.Context, parts []Part) report {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	r := report{Parts: map[string]string{}}
	works, lacks := false, false
	for _, p := range parts {
		if err := p.Ready(ctx); err != nil {
			r.Parts[p.Name] = err.Error()
			lacks = lacks || !p.Spare
		} else {
			r.Parts[p.Name] = "ok"
			works = true
		}
	}
	r.Ready = works && !lacks
	return r
}

func writeJSON(w http.ResponseWriter, code int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.WriteHeader(code)
	_ = json.NewEncoder(w).Encode(v) // a write fails only if the client has disconnected
}
