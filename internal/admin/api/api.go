// Package api implements the jobs API, an HTTP interface for clients that do not use SQL.
//
// A 202 response means that the job is committed to the outbox, which requires only Postgres. A request that is repeated within a
// day with the same Idempotency-Key does not create a second job.
//
// Each request is checked for its host, origin and content type, then for its token's scope, and then runs in one transaction.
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
	"golang.org/x/time/rate"

	"github.com/jetboxhq/jetbox/internal/admin/daemon"
	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/admin/operator"
)

// Config configures an API. The zero value is suitable for production.
type Config struct {
	DefaultSubject string           // used for jobs without a subject; if empty, the subject is required
	Consumers      []string         // the consumers that must skip a cancelled job, as for operator.Cancel
	Open           bool             // requires no token until CreateToken has created one
	Token          string           // if set, a token with all scopes that only this API accepts
	AnyHost        bool             // with Open, accepts any Host header, not only localhost and IP addresses
	Mounted        bool             // the API is served under an unknown path prefix, so it uses relative URLs
	HidePayloads   bool             // omits the payloads and headers of dead letters from all responses
	Facts          *holdups.Watcher // used to report what a job is waiting for; if nil, responses omit that information
	Version        string           // the version in the OpenAPI document; the default is "unknown"
	Logger         *slog.Logger     // if nil, nothing is logged
}

// API serves the jobs API. Run must be running while it serves requests.
type API struct {
	db       *pgxpool.Pool
	cfg      Config
	log      *slog.Logger
	watcher  *watcher
	throttle *throttle
	needed   atomic.Bool // set once a token exists; every request must then be authenticated
	uploads  *uploads
	reads    *readQueue    // limits concurrent reads of job status
	searches chan struct{} // limits concurrent dead letter searches, so that they cannot use up the connections that jobs need

	crossOrigin *http.CrossOriginProtection
	mux         *http.ServeMux
	huma        huma.API
}

// MaxConns is the number of database connections that the API needs, regardless of how many clients are waiting.
const MaxConns = 4

// New returns an API that uses db.
func New(db *pgxpool.Pool, cfg Config) (*API, error) {
	if db == nil {
		return nil, errors.New("api: the Postgres pool is nil")
	}
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	a := &API{
		db: db, cfg: cfg, log: cfg.Logger,
		watcher:  &watcher{db: db, log: cfg.Logger, waiters: map[chan struct{}]uuid.UUID{}, arrived: make(chan struct{}, 1)},
		throttle: &throttle{failures: map[netip.Prefix]*rate.Limiter{}, known: map[[32]byte]bool{}},
		uploads:  newUploads(), searches: make(chan struct{}, MaxConns/2),
		reads: newReadQueue(MaxConns-1, dbTimeout),
		mux:   http.NewServeMux(), crossOrigin: http.NewCrossOriginProtection(),
	}
	a.watcher.running, a.watcher.stop = context.WithCancel(context.Background())
	a.setUp()
	return a, nil
}

// Run does the API's background work until ctx is done: it notifies clients that are waiting for jobs, and deletes expired
// rows. When Run returns, all waiting clients get a response immediately. Run must be called only once.
func (a *API) Run(ctx context.Context) error {
	return daemon.Run(ctx, daemon.Func(a.watcher.run), daemon.Func(a.upkeep))
}

// Ready returns an error if the database is unreachable.
func (a *API) Ready(ctx context.Context) error {
	if err := a.db.Ping(ctx); err != nil {
		return fmt.Errorf("api: %w", err)
	}
	return nil
}

// Mount adds the API to mux.
func (a *API) Mount(mux *http.ServeMux) {
	h := a.Handler()
	for _, prefix := range []string{"/jobs", "/jobs/", "/batches", "/events", "/listeners", "/dead", "/dead/", "/rules", "/stats", "/openapi.json"} {
		mux.Handle(prefix, h)
	}
}

// setUp registers every operation and the OpenAPI document that describes them.
func (a *API) setUp() {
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
	a.routes()
	a.describeBodies()
	a.serveDocument()
}

func (a *API) routes() {
	const ok, accepted = http.StatusOK, http.StatusAccepted
	register(a, ScopeProduce, "create-job", "POST /jobs", accepted, "Create a job", a.create, a.receive)
	register(a, ScopeProduce, "create-batch", "POST /batches", accepted,
		"Create a batch of jobs, and a final job that runs when they have all finished", a.createBatch)
	register(a, ScopeProduce, "publish-event", "POST /events", accepted, "Publish an event, which creates a job for each handler that listens to it", a.publish)
	register(a, ScopeRead, "list-jobs", "GET /jobs", ok, "List the jobs that match a filter, newest first", a.listJobs)
	register(a, ScopeOperate, "cancel-jobs", "POST /jobs/cancel", ok, "Cancel all unfinished jobs that match a filter", a.changeJobs(operator.Bulk.Cancel))
	register(a, ScopeOperate, "retry-jobs", "POST /jobs/retry", ok, "Immediately retry all failed jobs that match a filter", a.changeJobs(operator.Bulk.Retry))
	register(a, ScopeRead, "list-errors", "GET /jobs/errors", ok, "Group the jobs that are being retried, and the dead letters, by error", a.listErrors)
	register(a, ScopeRead, "get-job", "GET /jobs/{id}", ok, "Get a job's status, or wait until the job finishes", a.get)
	register(a, ScopeRead, "follow-job", "GET /jobs/{id}/events", ok, "Stream a job's status as server-sent events", a.follow)
	register(a, ScopeProduce, "cancel-job", "DELETE /jobs/{id}", ok, "Cancel an unfinished job", a.cancel)

	register(a, "", "report-progress", "POST /jobs/{id}/progress", http.StatusNoContent,
		"Report a job's progress from the HTTP endpoint that is processing it", a.progress)
	register(a, "", "answer-job", "POST /jobs/{id}/result", ok,
		"Complete a job that is awaiting an answer, with the request body as its result", a.answer)
	register(a, "", "fail-job", "POST /jobs/{id}/failure", ok,
		"Report the failure of a job that is awaiting an answer", a.answerFailed)

	register(a, ScopeRead, "list-dead", "GET /dead", ok, "List dead letters, newest first", a.listDead)
	register(a, ScopeOperate, "get-dead", "GET /dead/{id}", ok,
		"Get a job's dead letters, including the payload and all errors", a.getDead, a.sendLarge)
	register(a, ScopeOperate, "redrive", "POST /dead/{id}/redrive", accepted, "Redrive a dead letter, which enqueues its job again", a.redrive)
	register(a, ScopeOperate, "correct", "POST /dead/{id}/correct", accepted, "Redrive a dead letter with the request body as its new payload", a.correct)
	register(a, ScopeOperate, "redrive-many", "POST /dead/redrive", ok,
		"Redrive dead letters, one batch per request", a.redriveMany)
	register(a, ScopeRead, "get-rules", "GET /rules", ok, "List the subject rules and the schedules", a.getRules)
	register(a, ScopeRead, "list-listeners", "GET /listeners", ok, "List the handlers that listen to events", a.listListeners)
	register(a, ScopeRead, "get-stats", "GET /stats", ok, "Get the history of each handler", a.getStats)
}

// describeBodies adds the requests and responses that huma cannot derive from the operations' types.
func (a *API) describeBodies() {
	paths := a.huma.OpenAPI().Paths
	for path, body := range map[string]*huma.Schema{
		"/jobs": schemaOf[Job](a), "/batches": schemaOf[Batch](a), "/events": schemaOf[Event](a), "/dead/redrive": schemaOf[Redrive](a),
		"/jobs/cancel": schemaOf[Selection](a), "/jobs/retry": schemaOf[Selection](a),
		"/jobs/{id}/progress": schemaOf[Progress](a), "/jobs/{id}/failure": schemaOf[Failure](a),
		"/jobs/{id}/result": {Description: "Any JSON value"}, "/dead/{id}/correct": {Description: "Any JSON value"},
	} {
		paths[path].Post.RequestBody = &huma.RequestBody{Required: true, Content: map[string]*huma.MediaType{"application/json": {Schema: body}}}
	}
	for _, path := range []string{"/jobs/{id}/result", "/jobs/{id}/failure"} {
		responses := paths[path].Post.Responses
		responses["202"] = &huma.Response{Description: "The answer has not ended the attempt", Content: responses["200"].Content}
	}
	events := paths["/jobs/{id}/events"].Get.Responses
	events["200"] = &huma.Response{
		Description: "One event named status for each change, with the same data as GET /jobs/{id}. The stream ends when the job finishes",
		Content:     map[string]*huma.MediaType{"text/event-stream": {Schema: &huma.Schema{Type: huma.TypeString}}},
	}
	events["204"] = &huma.Response{Description: "The client has already received the job's final status and should not reconnect"}
}

const scopeKey = "scope" // the key of the required scope in an operation's metadata

// register adds an operation that parses its own request body. An operation without a scope is authorized by the token that the
// worker sent with the message. The answer function may return any error: internal details are removed before the client sees it.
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
			Description: "An error, in the problem details format (RFC 9457)",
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

// dbTimeout limits the database work of one request, including the wait for a connection.
const dbTimeout = 15 * time.Second

// patience returns the timeout of a request.
func patience(ctx context.Context, in any) time.Duration {
	if len(bodyOf(ctx)) > maxBody {
		return largeTimeout
	}
	switch in.(type) {
	case *getInput:
		return dbTimeout + maxWait
	case *changeJobsInput:
		return BulkTimeout
	}
	return dbTimeout
}

var errTooLong = errors.New("the database query timed out")

func withTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, dbTimeout, errTooLong)
}

// Document returns the OpenAPI document that is served at /openapi.json.
func (a *API) Document() *huma.OpenAPI { return a.huma.OpenAPI() }

// Scope returns the token scope that an operation requires.
func Scope(op *huma.Operation) string { return fmt.Sprint(op.Metadata[scopeKey]) }

// serveDocument adjusts the OpenAPI document for client generators, and serves it. Optional times are marked as nullable,
// because a client generated by NSwag would otherwise send the year 1 for an omitted time. The document also marks the
// field that holds an error's message, because errors in a client generated by Kiota would otherwise have no message.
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
		panic(fmt.Errorf("encode openapi: %w", err)) // a programming error, which any test would reveal
	}
	a.mux.HandleFunc("GET /openapi.json", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		w.Header().Set("Content-Security-Policy", "default-src 'none'; frame-ancestors 'none'")
		_, _ = w.Write(document) // a write fails only if the client has disconnected
	})
}
