package handlers

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/tracing"
)

// HTTPConfig says what an HTTP handler calls.
type HTTPConfig struct {
	URL          string        // takes a POST for each message
	Header       http.Header   // goes with each request, over headers of the message
	SignWith     []string      // secrets of Standard Webhooks: a request has a signature for each; none means no signature
	AllowPrivate bool          // a public name may resolve to a private address
	RetryDelay   time.Duration // the worker's; zero means 1 s
	Patient      bool          // the worker tries for longer than any deployment takes, and chooses all delays
	Logger       *slog.Logger  // nil: slog.Default()

	// Again reads Header and SignWith anew, because their files may be replaced at any time. Nil: they never change.
	Again func() (header http.Header, signWith []string, err error)
}

// HTTP handles messages by calling an endpoint.
type HTTP struct {
	url   string
	host  string
	delay time.Duration // zero: the worker chooses it
	proof atomic.Pointer[proof]
	again func() (http.Header, []string, error)

	log    *slog.Logger
	paged  sync.Once // the endpoint has answered with a web page
	mu     sync.Mutex
	client *http.Client
}

// NewHTTP returns a handler, or every mistake in cfg.
func NewHTTP(cfg HTTPConfig) (*HTTP, error) {
	u, err := parseURL(cfg.URL)
	p, wrong := newProof(cfg.Header, cfg.SignWith)
	if err := errors.Join(err, wrong); err != nil {
		return nil, err
	}
	g := guard{private: cfg.AllowPrivate || saysPrivate(u.Hostname())}
	h := &HTTP{
		url: u.String(), host: u.Host, delay: cmp.Or(cfg.RetryDelay, time.Second), again: cfg.Again, log: cmp.Or(cfg.Logger, slog.Default()),
		client: &http.Client{
			Transport:     g.transport(),
			CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		},
	}
	if cfg.Patient {
		h.delay = 0
	}
	h.proof.Store(p)
	return h, nil
}

// Close ends the connections that wait for another message.
func (h *HTTP) Close() { h.currentClient().CloseIdleConnections() }

// Call posts msg and returns what the endpoint answered.
func (h *HTTP) Call(ctx context.Context, msg inbox.Message[[]byte]) (json.RawMessage, error) {
	tracing.Inject(ctx, msg.Headers)
	p := h.currentProof()
	res, body, err := h.send(ctx, msg, p)
	if res != nil && res.StatusCode >= 400 && res.StatusCode < 500 {
		if now := h.currentProof(); !now.equal(p) { // a file was replaced meanwhile
			p = now
			res, body, err = h.send(ctx, msg, p)
		}
	}
	if res == nil {
		if e, ok := errors.AsType[*url.Error](err); ok { // the URL may have a secret in its query
			err = e.Err
		}
		return nil, fmt.Errorf("http %s: %w", h.host, h.away(msg, err))
	}
	if err == nil && saysNo(res) {
		return declined(ctx, body)
	}
	if verdict := h.judge(res, msg); verdict != nil {
		return nil, fmt.Errorf("http %s: %w%s", h.host, verdict, answered(body, p.header, msg))
	}
	if err != nil {
		return nil, fmt.Errorf("http %s: read the response: %w", h.host, err)
	}
	if page.Match(bytes.TrimSpace(body)) { // some endpoints answer so, and others hide behind a login
		h.paged.Do(func() {
			h.log.LogAttrs(ctx, slog.LevelWarn, "the endpoint returned an HTML page, which counts as success: check the message's result to "+
				"make sure that the response did not come from a login page or a proxy",
				slog.String("host", h.host), slog.String("subject", msg.Subject), slog.String("message_id", msg.ID.String()))
		})
	}
	return result(body)
}

// send posts msg, and follows redirects that mean the same request.
func (h *HTTP) send(ctx context.Context, msg inbox.Message[[]byte], p *proof) (*http.Response, []byte, error) {
	res, body, err := h.post(ctx, h.url, msg, p)
	for range 3 {
		to, ok := moved(res)
		if !ok {
			break
		}
		res, body, err = h.post(ctx, to, msg, p)
	}
	return res, body, err
}

// post returns no answer, or one whose body is read, as far as that went well.
func (h *HTTP) post(ctx context.Context, to string, msg inbox.Message[[]byte], p *proof) (*http.Response, []byte, error) {
	req, err := http.NewRequestWithContext(countSends(ctx), http.MethodPost, to, bytes.NewReader(msg.Payload))
	if err != nil {
		return nil, nil, err
	}
	setHeader(ctx, req.Header, msg, p)
	client := h.currentClient()
	res, err := client.Do(req)
	if err != nil {
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			h.leave(client)
		}
		return nil, nil, err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(io.LimitReader(res.Body, maxResult+1)) // read whole, a connection serves again
	return res, body, err
}

// moved is where res sends the same request, if that is the same host. A 301 or 302 means that only if nothing but the
// scheme differs: after a form they lead to the next page.
func moved(res *http.Response) (to string, ok bool) {
	if res == nil {
		return "", false
	}
	from := res.Request.URL
	u, err := res.Location()
	if err != nil || u.Hostname() != from.Hostname() || u.User != nil || from.Scheme == "https" && u.Scheme != "https" {
		return "", false
	}
	switch res.StatusCode {
	case http.StatusTemporaryRedirect, http.StatusPermanentRedirect:
		return u.String(), true
	case http.StatusMovedPermanently, http.StatusFound:
		return u.String(), u.Scheme != from.Scheme && u.RequestURI() == from.RequestURI()
	}
	return "", false
}

// elsewhere names the other host to which res leads. Path and query may have secrets.
func elsewhere(res *http.Response) string {
	u, err := res.Location()
	if err != nil || u.Host == res.Request.URL.Host {
		return ""
	}
	return ", which is on " + u.Scheme + "://" + u.Host
}

func setHeader(ctx context.Context, header http.Header, msg inbox.Message[[]byte], p *proof) {
	for name, values := range msg.Headers {
		if !ours(name) {
			header[http.CanonicalHeaderKey(name)] = values
		}
	}
	maps.Copy(header, p.header)
	for name, value := range map[string]string{
		"Content-Type": cmp.Or(msg.ContentType, "application/json"), "User-Agent": "jetbox", "Idempotency-Key": msg.IdempotencyKey(),
		"Jetbox-Message-Id": msg.ID.String(), "Jetbox-Subject": msg.Subject, "Jetbox-Key": msg.Key, "Jetbox-Attempt": strconv.Itoa(msg.Attempt),
		"Jetbox-Cursor": msg.Cursor, "Jetbox-Progress-Token": inbox.ProgressToken(ctx), "Jetbox-Result-Token": inbox.ResultToken(ctx),
	} {
		if value != "" {
			header.Set(name, value)
		}
	}
	p.sign(header, msg.ID.String(), time.Now(), msg.Payload)
}

// own are the headers that jetbox sets, or that belong to one connection.
var own = []string{
	"connection", "content-length", "content-type", "expect", "host", "idempotency-key", "keep-alive",
	"proxy-authenticate", "proxy-authorization", "proxy-connection", "te", "trailer", "transfer-encoding",
	"upgrade", "user-agent",
}

func ours(name string) bool {
	name = strings.ToLower(name)
	return slices.Contains(own, name) || strings.HasPrefix(name, "jetbox-")
}

// parseURL quotes nothing of a URL that it refuses.
func parseURL(text string) (*url.URL, error) {
	u, err := url.Parse(text)
	switch {
	case err != nil || (u.Scheme != "http" && u.Scheme != "https") || u.Hostname() == "":
		return nil, errors.New("expected a URL such as https://billing.example.com/hook")
	case u.User != nil:
		return nil, errors.New("the URL must not contain a user or password: use headers_from_env")
	case u.Fragment != "":
		return nil, errors.New("the URL has a fragment after #, which is never sent: remove it")
	}
	if a, err := netip.ParseAddr(u.Hostname()); err == nil { // of a name, the dialer sees what it means
		return u, guard{private: true}.check(a)
	}
	return u, nil
}

// saysNo reports whether the endpoint has ended the job with a no, whatever its status is. A server that has failed knows nothing.
func saysNo(res *http.Response) bool {
	value := res.Header.Get("Jetbox-Declined")
	no, err := strconv.ParseBool(value)
	return value != "" && (no || err != nil) && res.StatusCode < 500
}

// judge says what an answer's status means: nil is done.
func (h *HTTP) judge(res *http.Response, msg inbox.Message[[]byte]) error {
	code := res.StatusCode
	err := fmt.Errorf("answered %d %s", code, cmp.Or(http.StatusText(code), "(nonstandard status)"))
	after := retryAfter(res.Header.Get("Retry-After"))
	switch {
	case code >= 200 && code < 300:
		return nil
	case code == http.StatusTooManyRequests, code == http.StatusServiceUnavailable && after > 0:
		return inbox.Busy(after, err)
	case code >= 300 && code < 400:
		return inbox.Permanent(fmt.Errorf("%w: only redirects to the same host are followed, so configure the final URL%s", err, elsewhere(res)))
	case after > 0 && (code >= 500 || slices.Contains(passing, code)):
		return inbox.RetryAfter(after, err)
	case slices.Contains(passing, code), code == http.StatusUnauthorized && h.again != nil: // the new secret may not be in its file yet
		return h.away(msg, err)
	case code < 500:
		return inbox.Permanent(err)
	}
	return err
}

// passing are answers that may have nothing to do with the message: those of a proxy during a deployment, and 409 while
// the first request with an Idempotency-Key still runs.
var passing = []int{
	http.StatusNotFound, http.StatusProxyAuthRequired, http.StatusRequestTimeout, http.StatusConflict, http.StatusMisdirectedRequest,
	http.StatusLocked, http.StatusTooEarly,
	http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout,
}

// away is err for an endpoint that may be back after a while.
func (h *HTTP) away(msg inbox.Message[[]byte], err error) error {
	if h.delay == 0 {
		return err
	}
	return inbox.RetryAfter(patience(h.delay, msg.Attempt), err)
}

// patience is the delay after an attempt that failed because the endpoint is away: four times as long as the one before.
func patience(first time.Duration, attempt int) time.Duration {
	d := min(first, maxRetryAfter)
	for ; attempt > 1 && d < maxRetryAfter; attempt-- {
		d = min(4*d, maxRetryAfter)
	}
	return d/2 + rand.N(d/2+1)
}

// maxRetryAfter bounds what an endpoint may ask for, as the worker does its own
// delays: messages that wait take the places of others, of every subject.
const maxRetryAfter = 5 * time.Minute

// retryAfter parses the Retry-After header, which contains a number of seconds or a date. The standard allows only whole
// seconds, but some rate limiters send a fraction. It returns zero for an invalid value and for a date in the past.
func retryAfter(text string) time.Duration {
	if seconds, err := strconv.ParseFloat(text, 64); err == nil && seconds >= 0 && !math.IsInf(seconds, 0) {
		return time.Duration(min(seconds, maxRetryAfter.Seconds()) * float64(time.Second))
	}
	at, err := http.ParseTime(text)
	if err != nil {
		return 0
	}
	return min(max(time.Until(at), 0), maxRetryAfter)
}
