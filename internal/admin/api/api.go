// Package api is the jobs API: HTTP for those who do not speak SQL.
//
// A job that was answered with 202 is committed to the outbox, which takes Postgres and nothing else. A request that is
// repeated with its Idempotency-Key within a day makes no second job.
//
// A request passes the guard (host, origin, content type), its token's scope, and one transaction.
package api

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"
	"github.com/google/uuid"
	"github.com/jackc/pgx/v5/pgxpool"
	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"

	"github.com/jetboxhq/jetbox/internal/admin/holdups"
)

// Config tunes an API. The zero value is ready for production.
type Config struct {
	DefaultSubject string           // for a job that names none; empty makes the subject required
	Consumers      []string         // skip a cancelled job; none means worker
	Open           bool             // no token is needed until one is made: for an address that only this machine reaches
	AnyHost        bool             // while Open, web pages of any name get answers, not only localhost and IP addresses
	Mounted        bool             // the API is served under an unknown path prefix, so it refers to its own addresses relatively
	HidePayloads   bool             // nobody sees the payloads and headers of dead letters
	Facts          *holdups.Watcher // say what a job waits for; nil leaves that out of the answers
	Version        string           // for the OpenAPI document; empty means unknown
	Logger         *slog.Logger     // for what an operator should see; nil discards it
}

// API answers requests. Run must run beside it.
type API struct {
	db       *pgxpool.Pool
	cfg      Config
	log      *slog.Logger
	watcher  *watcher
	throttle *throttle
	needed   atomic.Bool // a token has been made: from then on each request needs one
	uploads  *uploads
	reads    *readQueue    // limits concurrent reads of job status
	searches chan struct{} // of dead letters, which may take long: they leave connections for jobs

	crossOrigin *http.CrossOriginProtection
	mux         *http.ServeMux
	huma        huma.API
}

// MaxConns is how many connections the API needs, however many clients wait.
const MaxConns = 4

// New returns an API over db.
func New(db *pgxpool.Pool, cfg Config) (*API, error) {
	if db == nil {
		return nil, errors.New("api: no Postgres pool")
	}
	if len(cfg.Consumers) == 0 {
		cfg.Consumers = []string{"worker"}
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	a := &API{
		db: db, cfg: cfg, log: cfg.Logger,
		watcher:  &watcher{db: db, log: cfg.Logger, waiters: map[chan struct{}]uuid.UUID{}, arrived: make(chan struct{}, 1), stopped: make(chan struct{})},
		throttle: &throttle{failures: map[netip.Prefix]*rate.Limiter{}, known: map[[32]byte]bool{}},
		uploads:  newUploads(), searches: make(chan struct{}, MaxConns/2),
		reads: newReadQueue(MaxConns-1, dbTimeout),
		mux:   http.NewServeMux(), crossOrigin: http.NewCrossOriginProtection(),
	}
	a.routes()
	return a, nil
}

// Run serves those who wait and removes what has expired, until ctx is done. Then all who wait get an answer at once. It
// runs once.
func (a *API) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return a.watcher.run(ctx) })
	g.Go(func() error { return a.upkeep(ctx) })
	return g.Wait()
}

// Ready reports whether the database answers.
func (a *API) Ready(ctx context.Context) error {
	if err := a.db.Ping(ctx); err != nil {
		return fmt.Errorf("api: %w", err)
	}
	return nil
}

// Mount adds the API to mux.
func (a *API) Mount(mux *http.ServeMux) {
	h := a.Handler()
	for _, prefix := range []string{"/jobs", "/jobs/", "/batches", "/dead", "/dead/", "/rules", "/openapi.json"} {
		mux.Handle(prefix, h)
	}
}

// routes registers every operation, and then serves the document that describes them.
func (a *API) routes() {
	cfg := huma.DefaultConfig("jetbox jobs API", cmp.Or(a.cfg.Version, "unknown"))
	cfg.OpenAPIPath, cfg.DocsPath, cfg.SchemasPath, cfg.CreateHooks = "", "", "", nil
	cfg.RejectUnknownQueryParameters = true
	cfg.Transformers = []huma.Transformer{asProblem}
	cfg.Components.SecuritySchemes = map[string]*huma.SecurityScheme{"token": {Type: "http", Scheme: "bearer"}}
	if a.cfg.Mounted {
		cfg.Servers = []*huma.Server{{URL: "./"}}
	}
	a.huma = humago.New(a.mux, cfg)
	a.huma.UseMiddleware(a.authorize, checkID)

	const ok, accepted = http.StatusOK, http.StatusAccepted
	register(a, ScopeProduce, "create-job", "POST /jobs", accepted, "Make a job", a.create, a.receive)
	register(a, ScopeProduce, "create-batch", "POST /batches", accepted,
		"Make many jobs, and one that comes when they have ended", a.createBatch)
	register(a, ScopeRead, "get-job", "GET /jobs/{id}", ok, "See a job, or wait for its end", a.get)
	register(a, ScopeRead, "follow-job", "GET /jobs/{id}/events", ok, "Follow a job as server-sent events", a.follow)
	register(a, ScopeProduce, "cancel-job", "DELETE /jobs/{id}", ok, "Cancel a job that is not done", a.cancel)

	register(a, "", "report-progress", "POST /jobs/{id}/progress", http.StatusNoContent,
		"Say how far a job is, as the HTTP endpoint that works on it", a.progress)
	register(a, "", "answer-job", "POST /jobs/{id}/result", ok,
		"End a job that waits for its answer: the body is its result", a.answer)
	register(a, "", "fail-job", "POST /jobs/{id}/failure", ok,
		"Say that what a job has begun came to nothing", a.answerFailed)

	register(a, ScopeRead, "list-dead", "GET /dead", ok, "List dead letters, the latest first", a.listDead)
	register(a, ScopeOperate, "get-dead", "GET /dead/{id}", ok,
		"See a message's dead letters whole, with payload and every error", a.getDead, a.sendLarge)
	register(a, ScopeOperate, "redrive", "POST /dead/{id}/redrive", accepted, "Send a dead letter out again", a.redrive)
	register(a, ScopeOperate, "redrive-many", "POST /dead/redrive", ok,
		"Send dead letters out again, a batch a request", a.redriveMany)
	register(a, ScopeRead, "get-rules", "GET /rules", ok, "See the rules for subjects, and the schedules", a.getRules)

	paths := a.huma.OpenAPI().Paths
	for path, body := range map[string]*huma.Schema{
		"/jobs": schemaOf[Job](a), "/batches": schemaOf[Batch](a), "/dead/redrive": schemaOf[Redrive](a),
		"/jobs/{id}/progress": schemaOf[Progress](a), "/jobs/{id}/failure": schemaOf[Failure](a),
		"/jobs/{id}/result": {Description: "Any JSON"},
	} {
		paths[path].Post.RequestBody = &huma.RequestBody{Required: true, Content: map[string]*huma.MediaType{"application/json": {Schema: body}}}
	}
	events := paths["/jobs/{id}/events"].Get.Responses
	events["200"] = &huma.Response{
		Description: "An event named status for each change, its data as GET /jobs/{id} answers; the stream ends with the job",
		Content:     map[string]*huma.MediaType{"text/event-stream": {Schema: &huma.Schema{Type: huma.TypeString}}},
	}
	events["204"] = &huma.Response{Description: "The client already knows how the job has ended: do not connect again"}
	a.serveDocument()
}

const scopeKey = "scope" // in an operation's metadata

// register adds an operation, which parses its body itself. Without a scope it takes the token that the worker has sent
// along with the message. An error of its answer may be any: the client gets what it may know.
func register[I, O any](
	a *API, scope, id, route string, status int, summary string, answer func(context.Context, *I) (*O, error),
	before ...func(huma.Context, func(huma.Context)),
) {
	method, path, _ := strings.Cut(route, " ")
	op := huma.Operation{
		OperationID: id, Method: method, Path: path, Summary: summary, DefaultStatus: status,
		Security: []map[string][]string{{"token": strings.Fields(scope)}},
		Metadata: map[string]any{scopeKey: scope},
		Responses: map[string]*huma.Response{"default": {
			Description: "A problem (RFC 9457)",
			Content:     map[string]*huma.MediaType{problemType: {Schema: schemaOf[Problem](a)}},
		}},
		SkipValidateBody: true, MaxBodyBytes: maxBody + 1, BodyReadTimeout: bodyTimeout, Middlewares: before,
	}
	huma.Register(a.huma, op, func(ctx context.Context, in *I) (*O, error) {
		ctx, cancel := context.WithTimeoutCause(ctx, patience(ctx, in), errTooLong)
		defer cancel()
		out, err := answer(ctx, in)
		if err != nil {
			return nil, a.fail(ctx, err)
		}
		return out, nil
	})
}

func schemaOf[T any](a *API) *huma.Schema {
	t := reflect.TypeFor[T]()
	return a.huma.OpenAPI().Components.Schemas.Schema(t, true, t.Name())
}

// dbTimeout is how long the database may take for one request, the wait for a connection included.
const dbTimeout = 15 * time.Second

// patience is how long a request may take.
func patience(ctx context.Context, in any) time.Duration {
	if len(bodyOf(ctx)) > maxBody {
		return largeTimeout
	}
	if _, waits := in.(*getInput); waits {
		return dbTimeout + maxWait
	}
	return dbTimeout
}

var errTooLong = errors.New("the database took too long")

func withTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, dbTimeout, errTooLong)
}

// Document is the whole contract, as /openapi.json has it.
func (a *API) Document() *huma.OpenAPI { return a.huma.OpenAPI() }

// Scope is what a token needs for an operation of the document.
func Scope(op *huma.Operation) string { return fmt.Sprint(op.Metadata[scopeKey]) }

// serveDocument adds what generators of clients need, and serves the document. NSwag sends the year 1 for a time that
// is left out, unless it may be null. Kiota's errors have no text, unless the document names the member.
func (a *API) serveDocument() {
	schemas := a.huma.OpenAPI().Components.Schemas.Map()
	for _, s := range schemas {
		for name, p := range s.Properties {
			if p.Format == "date-time" && !slices.Contains(s.Required, name) {
				p.Nullable = true
			}
		}
	}
	schemas["Problem"].Properties["detail"].Extensions = map[string]any{"x-ms-primary-error-message": true}
	document, err := json.MarshalIndent(a.huma.OpenAPI(), "", "  ")
	if err != nil {
		panic(fmt.Errorf("encode openapi: %w", err)) // every test fails
	}
	a.mux.HandleFunc("GET /openapi.json", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		w.Header().Set("Content-Security-Policy", "default-src 'none'; frame-ancestors 'none'")
		_, _ = w.Write(document) // the client has gone: nobody is left to tell
	})
}
