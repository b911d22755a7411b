// Package dashboard shows in a browser where each message is and what it waits for.
//
// Each page is a template that the server fills in, and works without JavaScript. A few lines of JavaScript fetch the
// page again while its tab is visible, and put what has changed in its place.
//
// A request passes the API's door: the same tokens, scopes and audit. All links are relative, so that a proxy may serve
// the dashboard under any prefix.
package dashboard

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/admin/api"
	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/admin/message"
	"github.com/jetboxhq/jetbox/internal/admin/operator"
	"github.com/jetboxhq/jetbox/internal/deadletter"
)

// Config says what a Dashboard shows.
type Config struct {
	API          *api.API                   // lets people in
	Facts        *holdups.Watcher           // of the same database
	Dial         func() (*nats.Conn, error) // to pause and resume a consumer
	Consumers    []string                   // skip a cancelled message; none means worker
	HidePayloads bool                       // nobody sees payloads, headers and results
	TraceURL     string                     // where a trace can be seen, with {id} in it; empty means nowhere
	Version      string                     // at the end of each page
	Logger       *slog.Logger               // for what an operator should see; nil discards it
}

// Dashboard answers requests of browsers.
type Dashboard struct {
	db           *pgxpool.Pool
	cfg          Config
	log          *slog.Logger
	found        shared[message.Found]
	activity     shared[[]message.Activity]
	letterGroups shared[[]deadletter.Group]
	large        shared[payload]
	keys         keyring
	mux          *http.ServeMux
	timeout      time.Duration // the time limit for serving one page
}

// MaxConns is how many connections a Dashboard and its Watcher need.
const MaxConns = 4

// New returns a Dashboard over db.
func New(db *pgxpool.Pool, cfg Config) (*Dashboard, error) {
	if db == nil || cfg.API == nil || cfg.Facts == nil || cfg.Dial == nil {
		return nil, errors.New("dashboard: the Postgres pool, Config.API, Config.Facts and Config.Dial are required")
	}
	if len(cfg.Consumers) == 0 {
		cfg.Consumers = []string{"worker"}
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	d := &Dashboard{db: db, cfg: cfg, log: cfg.Logger, mux: http.NewServeMux(), timeout: pageTimeout}
	for _, r := range d.routes() {
		d.mux.HandleFunc(r.pattern, d.page(r))
	}
	d.mux.HandleFunc("/", d.page(route{"/", api.ScopeRead, missing}))
	d.mux.HandleFunc("GET /docs", d.docs) // these are for everybody
	d.mux.HandleFunc("GET /login", d.loginForm)
	d.mux.HandleFunc("POST /login", d.login)
	d.mux.HandleFunc("POST /logout", d.logout)
	d.mux.Handle("GET /assets/", assets())
	return d, nil
}

// route is a page, or a change that leads to one, and the scope that it takes.
type route struct {
	pattern, scope string
	make           func(*visit) (answer, error)
}

// routes are all that show or change something. What changes something is a POST.
func (d *Dashboard) routes() []route {
	return []route{
		{"GET /{$}", api.ScopeRead, d.withFacts(d.flow)},
		{"GET /messages", api.ScopeRead, d.withFacts(d.messages)},
		{"GET /messages/{id}", api.ScopeRead, d.withFacts(d.message)},
		{"GET /messages/{id}/payload", api.ScopeOperate, d.download},
		{"GET /dead-letters", api.ScopeRead, d.deadLetters},
		{"GET /schedules", api.ScopeRead, d.schedules},
		{"GET /workers", api.ScopeRead, d.withFacts(d.workers)},
		{"GET /state", api.ScopeRead, d.withFacts(state)},

		{"POST /messages/{id}/cancel", api.ScopeProduce, d.change(d.cancel)},
		{"POST /messages/{id}/run", api.ScopeOperate, d.change(runNow)},
		{"POST /messages/{id}/try", api.ScopeOperate, d.change(operator.TryNow)},
		{"POST /messages/{id}/redrive", api.ScopeOperate, d.change(changeLetters(operator.Redrive).ofOne)},
		{"POST /messages/{id}/discard", api.ScopeOperate, d.change(changeLetters(operator.Discard).ofOne)},
		{"POST /schedules/{name}/run", api.ScopeOperate, d.changeSchedule(runSchedule)},
		{"POST /schedules/{name}/pause", api.ScopeOperate, d.changeSchedule(operator.PauseSchedule)},
		{"POST /schedules/{name}/resume", api.ScopeOperate, d.changeSchedule(operator.ResumeSchedule)},
		{"POST /schedules/{name}/cancel", api.ScopeOperate, d.changeSchedule(operator.CancelSchedule)},
		{"GET /dead-letters/redrive", api.ScopeOperate, d.ask("redrive")},
		{"GET /dead-letters/discard", api.ScopeOperate, d.ask("discard")},
		{"POST /dead-letters/redrive", api.ScopeOperate, d.do("redrive", operator.Redrive)},
		{"POST /dead-letters/discard", api.ScopeOperate, d.do("discard", operator.Discard)},
		{"GET /messages/cancel", api.ScopeOperate, d.changeAll(d.cancelAll())},
		{"GET /messages/retry", api.ScopeOperate, d.changeAll(d.retryAll())},
		{"POST /messages/cancel", api.ScopeOperate, d.changeAll(d.cancelAll())},
		{"POST /messages/retry", api.ScopeOperate, d.changeAll(d.retryAll())},
		{"POST /retry", api.ScopeOperate, d.retry},
		{"POST /pause", api.ScopeOperate, d.pause},
		{"POST /resume", api.ScopeOperate, d.resume},
	}
}

const (
	pageTimeout = 5 * time.Second // for a page: what is not known by then is left out
	maxForm     = 1 << 20         // room for 20,000 dead letters that are chosen, or that a redrive leaves

	// policy allows nothing but our own style, script and icon, and nobody to put a page of ours into one of theirs.
	policy = "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'; " +
		"form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
)

// ServeHTTP answers a browser.
func (d *Dashboard) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Content-Security-Policy", policy)
	h.Set("X-Frame-Options", "DENY")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "same-origin")
	h.Set("Cross-Origin-Opener-Policy", "same-origin")
	h.Set("Cache-Control", "no-store")
	r.Body = http.MaxBytesReader(w, r.Body, maxForm)
	d.mux.ServeHTTP(w, r)
}

// answer is what a page shows: a template of its own name, and its data.
type answer struct {
	name  string
	title string
	data  any
	to    string // in place of all that: the address of another page, relative to this one
	file  *file  // as well
}

// page answers those who have the route's scope.
func (d *Dashboard) page(of route) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		ctx, cancel := context.WithTimeout(r.Context(), d.timeout)
		defer cancel()
		v, err := d.admit(w, r.WithContext(ctx), of.scope)
		if err != nil {
			d.refuse(v, err)
			return
		}
		if !legible(v.r) {
			d.fail(v, &mistake{http.StatusBadRequest, "The URL or the form data is not valid UTF-8."})
			return
		}
		a, err := of.make(v)
		switch {
		case err != nil:
			d.fail(v, err)
		case a.file != nil:
			a.file.send(w)
		case a.to != "":
			v.note()
			v.see(a.to)
		default:
			d.render(v, http.StatusOK, a)
		}
	}
}

func (d *Dashboard) withFacts(show func(*visit, holdups.Facts) (answer, error)) func(*visit) (answer, error) {
	return func(v *visit) (answer, error) {
		f, err := d.cfg.Facts.Facts(v.ctx())
		if err != nil {
			return answer{}, err
		}
		return show(v, f)
	}
}

// legible reports whether Postgres can take the texts of a request.
func legible(r *http.Request) bool {
	_ = r.ParseForm() // the page says what is missing
	texts := []string{r.URL.Path}
	for _, values := range r.Form {
		texts = append(texts, values...)
	}
	return !slices.ContainsFunc(texts, func(text string) bool { return !utf8.ValidString(text) || strings.ContainsRune(text, 0) })
}
