package api

import (
	"io"
	"mime"
	"net"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"go.opentelemetry.io/otel/propagation"

	"github.com/jetboxhq/jetbox/internal/admin/framing"
)

// Handler is the whole API behind its guard.
func (a *API) Handler() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "no-store")
		w.Header().Set("X-Content-Type-Options", "nosniff")
		w.Header().Set("Referrer-Policy", "no-referrer")
		if framing.MayBeAmbiguous(r) {
			w.Header().Set("Connection", "close")
		}
		w = &listener{ResponseWriter: w, r: r}
		if p := a.guard(r); p != nil {
			p.write(w)
			return
		}
		if r.Method == http.MethodGet && r.ContentLength == 0 {
			// The server's read timeout would end a wait, though nothing is left to read. Some writers have none.
			_ = http.NewResponseController(w).SetReadDeadline(time.Time{})
		}
		// A job belongs to the trace of the request that made it.
		a.route(w, r.WithContext(propagation.TraceContext{}.Extract(r.Context(), propagation.HeaderCarrier(r.Header))))
	})
}

var idempotencyKey = regexp.MustCompile(`^[ -~]{1,200}$`)

// guard refuses what no handler should see.
func (a *API) guard(r *http.Request) *Problem {
	p := a.checkSite(r)
	post := r.Method == http.MethodPost
	media, _, err := mime.ParseMediaType(r.Header.Get("Content-Type"))
	keys := r.Header.Values("Idempotency-Key")
	switch {
	case p != nil:
		return p
	case !slices.Contains([]string{"", "identity"}, strings.ToLower(r.Header.Get("Content-Encoding"))):
		return problem(http.StatusUnsupportedMediaType, "content_encoding", "compressed bodies are not supported: send the body without Content-Encoding")
	case post && r.ContentLength != 0 && (err != nil || media != "application/json"):
		return problem(http.StatusUnsupportedMediaType, "content_type", "the body must be JSON: send Content-Type: application/json")
	// An empty Idempotency-Key is rejected because the client evidently expects deduplication. Multiple keys are rejected as
	// ambiguous.
	case post && len(keys) > 0 && (len(keys) > 1 || !idempotencyKey.MatchString(keys[0])):
		return problem(http.StatusBadRequest, "invalid_idempotency_key", "the Idempotency-Key header is optional, but must appear only once "+
			"and have 1 to 200 printable ASCII characters")
	case r.ContentLength > bodyLimit(r.Method, r.URL.Path):
		return errTooLarge
	}
	return nil
}

// checkSite refuses what a page of another web site sends.
func (a *API) checkSite(r *http.Request) *Problem {
	if err := a.crossOrigin.Check(r); err != nil {
		return problem(http.StatusForbidden, "cross_site", "cross-site requests are not allowed")
	}
	// A web page whose name is made to resolve to this machine sends its own name.
	if a.cfg.Open && !a.cfg.AnyHost && !isLocal(r.Host) {
		return problem(http.StatusForbidden, "host_not_allowed", "on a loopback address, the API accepts only localhost or an IP address as "+
			"the host: configure your proxy to send Host: localhost")
	}
	return nil
}

// isLocal reports whether host is a name that no DNS decides about.
func isLocal(host string) bool {
	name := (&url.URL{Host: host}).Hostname()
	return name == "localhost" || net.ParseIP(name) != nil
}

// route answers what no pattern matches with a problem instead of plain text.
func (a *API) route(w http.ResponseWriter, r *http.Request) {
	h, pattern := a.mux.Handler(r)
	if pattern != "" {
		a.mux.ServeHTTP(w, r)
		return
	}
	refused := &headOnly{header: http.Header{}}
	h.ServeHTTP(refused, r)
	allow := refused.header.Get("Allow")
	if allow == "" {
		problem(http.StatusNotFound, "not_found", "this path does not exist: see /docs").write(w)
		return
	}
	w.Header().Set("Allow", allow)
	problem(http.StatusMethodNotAllowed, "method_not_allowed", "this path supports only these methods: "+allow).write(w)
}

// headOnly keeps an answer's header and drops the rest.
type headOnly struct{ header http.Header }

func (h *headOnly) Header() http.Header         { return h.header }
func (h *headOnly) Write(b []byte) (int, error) { return len(b), nil }
func (h *headOnly) WriteHeader(int)             {}

// listener hears a client out before it refuses the request. Most clients read no answer until they have sent
// their body. If the server closed the connection before, they would see a reset in place of the reason.
type listener struct {
	http.ResponseWriter
	r *http.Request
}

const (
	hearBytes = 64 << 20
	hearTime  = 15 * time.Second
	silence   = 2 * time.Second
)

// WriteHeader reads the rest of the body first, if more of it comes. A client that expects 100 Continue has sent none.
func (l *listener) WriteHeader(status int) {
	if status >= http.StatusBadRequest && l.r.ContentLength != 0 && l.r.Header.Get("Expect") == "" {
		l.hearOut()
	}
	l.ResponseWriter.WriteHeader(status)
}

func (l *listener) hearOut() {
	in, begin := http.NewResponseController(l.ResponseWriter), time.Now()
	for heard := 0; heard < hearBytes && time.Since(begin) < hearTime; heard += 1 << 20 {
		if in.SetReadDeadline(time.Now().Add(silence)) != nil {
			return
		}
		if _, err := io.CopyN(io.Discard, l.r.Body, 1<<20); err != nil { // its end, or silence
			return
		}
	}
}

// Unwrap lets a ResponseController find the connection.
func (l *listener) Unwrap() http.ResponseWriter { return l.ResponseWriter }
