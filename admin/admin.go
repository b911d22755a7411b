// Package admin serves the dashboard and the jobs API from an application's own HTTP server, behind the application's login.
package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/jetboxhq/jetbox/internal/admin/api"
	"github.com/jetboxhq/jetbox/internal/admin/daemon"
	"github.com/jetboxhq/jetbox/internal/admin/dashboard"
	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/admin/locate"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/database/pool"
	"github.com/jetboxhq/jetbox/internal/nats/natsconn"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
)

// User is the person or program that sends a request. Every user can see queues, messages and schedules, but not payloads.
type User struct {
	// Name appears in the audit log. A request is refused if Name is empty.
	Name string
	// Produce allows enqueuing and cancelling messages.
	Produce bool
	// Operate allows reading payloads, redriving and discarding dead letters, and pausing and resuming.
	Operate bool
}

// Config configures a Handler. Only User is required.
type Config struct {
	// User identifies the sender of r, usually from the application's session. It returns the zero User to refuse the request.
	User func(r *http.Request) User
	// ReadOnly disables Produce and Operate for every user.
	ReadOnly bool
	// HidePayloads hides payloads and headers from every user. It also hides results in the dashboard, but not in the jobs API.
	HidePayloads bool
	// Consumers lists the consumers that must skip a cancelled message. The default is "worker", as in inbox.WorkerConfig.
	Consumers []string
	// Streams should match outbox.RelayConfig.Streams, and has the same default.
	Streams []jetstream.StreamConfig
	// NATSURL is the address of an external NATS. Leave it empty with the embedded NATS, which is found through the database.
	NATSURL string
	// NATSOptions are added to each connection to NATS, for example for credentials or TLS.
	NATSOptions []nats.Option
	// TraceURL is the address of a trace in your tracing tool, with {id} in place of the trace ID.
	TraceURL string
	// Metrics receives the gauges for unfinished and overdue jobs, and for schedules. Each scrape may query Postgres. Nil means no metrics.
	Metrics prometheus.Registerer
	// Logger receives errors. Nil means slog.Default().
	Logger *slog.Logger
}

// Handler serves the dashboard at / and the jobs API at /jobs, /batches, /events, /listeners, /dead, /rules and /stats. To serve it under a prefix, use
// http.StripPrefix. It refuses cross-site browser requests that would change anything.
type Handler struct {
	cfg        Config
	mux        *http.ServeMux
	pools      []*pgxpool.Pool
	stop       context.CancelFunc
	background sync.WaitGroup
}

// New returns a Handler for the database of db. The Handler opens up to eight connections of its own with the configuration of db,
// and works in the background until Close is called.
func New(db *pgxpool.Pool, cfg Config) (*Handler, error) {
	switch {
	case db == nil:
		return nil, errors.New("admin: the pool is nil: pass one from pgxpool.New")
	case cfg.User == nil:
		return nil, errors.New("admin: Config.User is nil: set it to a function that returns the user who is logged in")
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.Default())
	cfg.Consumers = orDefault(cfg.Consumers)
	if len(cfg.Streams) == 0 {
		cfg.Streams = []jetstream.StreamConfig{streams.Default()}
	}
	ctx, stop := context.WithCancel(context.Background())
	h := &Handler{cfg: cfg, mux: http.NewServeMux(), stop: stop}
	if err := h.start(ctx, db); err != nil {
		h.Close()
		return nil, fmt.Errorf("admin: %w", err)
	}
	return h, nil
}

func (h *Handler) start(ctx context.Context, db *pgxpool.Pool) error {
	cfg, server := h.cfg, natsconn.Config{URL: h.cfg.NATSURL}
	if err := server.Validate(); err != nil {
		return err
	}
	forPages, err := h.openPool(ctx, db, dashboard.MaxConns)
	if err != nil {
		return err
	}
	forAPI, err := h.openPool(ctx, db, api.MaxConns)
	if err != nil {
		return err
	}
	options := slices.Concat([]nats.Option{nats.Timeout(time.Second), natsconn.LogTo(cfg.Logger)}, cfg.NATSOptions)
	dial := locate.OperatorDialer(ctx, forPages, server, options...)
	facts := &holdups.Watcher{DB: forPages, Dial: dial, Streams: cfg.Streams, Logger: cfg.Logger}
	jobs, err := api.New(forAPI, api.Config{Consumers: cfg.Consumers, Facts: facts, HidePayloads: cfg.HidePayloads, Mounted: true, Logger: cfg.Logger})
	if err != nil {
		return err
	}
	pages, err := dashboard.New(forPages, dashboard.Config{
		API: jobs, Facts: facts, Dial: dial, Consumers: cfg.Consumers, HidePayloads: cfg.HidePayloads, TraceURL: cfg.TraceURL, Logger: cfg.Logger,
	})
	if err != nil {
		return err
	}
	if cfg.Metrics != nil {
		if err := cfg.Metrics.Register(facts); err != nil {
			return fmt.Errorf("register metrics: %w", err)
		}
	}
	jobs.Mount(h.mux)
	h.mux.Handle("/", pages)
	h.background.Go(func() {
		if err := daemon.Run(ctx, jobs, facts); err != nil {
			cfg.Logger.LogAttrs(ctx, slog.LevelError, "a dashboard background task has stopped", slog.Any("error", err))
		}
	})
	return nil
}

func (h *Handler) openPool(ctx context.Context, db *pgxpool.Pool, size int32) (*pgxpool.Pool, error) {
	cfg := pool.ConfigOf(db)
	cfg.MaxConns, cfg.MinConns, cfg.MinIdleConns = size, 0, 0
	database.OwnSessions(cfg.ConnConfig)
	opened, err := pool.New(ctx, cfg)
	if err == nil {
		h.pools = append(h.pools, opened)
	}
	return opened, err
}

// Close stops the background work and closes the Handler's connections.
func (h *Handler) Close() {
	h.stop()
	h.background.Wait()
	for _, pool := range h.pools {
		pool.Close()
	}
}

// ServeHTTP implements http.Handler.
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	user := h.cfg.User(r)
	switch {
	case user.Name == "":
		http.Error(w, "You are not logged in, or are not allowed to see this page.", http.StatusForbidden)
		return
	case h.cfg.ReadOnly && r.Method != http.MethodGet && r.Method != http.MethodHead:
		http.Error(w, "This dashboard is read-only.", http.StatusForbidden)
		return
	}
	r = r.Clone(api.WithVisitor(r.Context(), h.visitor(user)))
	// The leading slash is missing if the stripped prefix ended with a slash, or was the whole path.
	if !strings.HasPrefix(r.URL.Path, "/") {
		if full, err := url.ParseRequestURI(r.RequestURI); err == nil && r.URL.Path == "" && !strings.HasSuffix(full.Path, "/") {
			// The pages use relative links, so the dashboard's URL must end with a slash.
			w.Header().Set("Location", "./"+path.Base(full.EscapedPath())+"/")
			w.WriteHeader(http.StatusTemporaryRedirect)
			return
		}
		r.URL.Path, r.URL.RawPath = "/"+r.URL.Path, ""
	}
	h.mux.ServeHTTP(w, r)
}

func (h *Handler) visitor(u User) api.Visitor {
	v := api.Visitor{Name: u.Name, Scopes: []string{api.ScopeRead}, External: true}
	if u.Produce && !h.cfg.ReadOnly {
		v.Scopes = append(v.Scopes, api.ScopeProduce)
	}
	if u.Operate && !h.cfg.ReadOnly {
		v.Scopes = append(v.Scopes, api.ScopeOperate)
	}
	return v
}
