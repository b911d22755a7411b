package handlers

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/jetboxhq/jetbox/inbox"
)

// saysNo reports whether the endpoint has declined the job, whatever its status is. The header is ignored on a server error.
func saysNo(res *http.Response) bool {
	value := res.Header.Get("Jetbox-Declined")
	no, err := strconv.ParseBool(value)
	return value != "" && (no || err != nil) && res.StatusCode < 500
}

var errSnooze = errors.New("the header Jetbox-Snooze is invalid: send a number of seconds, such as 90, or an HTTP date")

// judge converts a response to an error, or returns nil if the job is done.
func (h *HTTP) judge(res *http.Response, msg inbox.Message[[]byte]) error {
	if value := res.Header.Get("Jetbox-Snooze"); value != "" {
		if delay, ok := parseDelay(value); ok {
			return inbox.Snooze(delay)
		}
		return errSnooze
	}
	code := res.StatusCode
	if code >= 200 && code < 300 {
		return nil
	}
	err := fmt.Errorf("answered %d %s", code, cmp.Or(http.StatusText(code), "(nonstandard status)"))
	if code >= 300 && code < 400 {
		err = fmt.Errorf("%w: only redirects to the same host are followed, so configure the final URL%s", err, elsewhere(res))
	}
	after, asksForRetry := parseDelay(res.Header.Get("Retry-After"))
	switch {
	case !asksForRetry && h.isFinal(code):
		return inbox.Permanent(err)
	case code == http.StatusTooManyRequests, code == http.StatusServiceUnavailable && after > 0:
		return inbox.Busy(min(after, maxPause), err)
	case after > 0:
		return inbox.RetryAfter(min(after, maxRetryAfter), err)
	case slices.Contains(passing, code):
		return h.away(msg, err)
	}
	return err
}

// isFinal reports whether a failure with this status makes the job a dead letter.
func (h *HTTP) isFinal(code int) bool {
	if h.final != nil {
		return slices.Contains(h.final, code)
	}
	return code < 500 && code != http.StatusTooManyRequests && !slices.Contains(passing, code)
}

// passing lists the transient statuses, which may have nothing to do with the job: a wrong secret, the responses of a proxy during a deployment,
// and 409 while the first request with the same Idempotency-Key is still running.
var passing = []int{
	http.StatusUnauthorized, http.StatusNotFound, http.StatusProxyAuthRequired, http.StatusRequestTimeout, http.StatusConflict,
	http.StatusMisdirectedRequest, http.StatusLocked, http.StatusTooEarly,
	http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout,
}

// away adds a longer retry delay to err, the error of an endpoint that may be unavailable for a while.
func (h *HTTP) away(msg inbox.Message[[]byte], err error) error {
	if h.delay == 0 {
		return err
	}
	return inbox.RetryAfter(patience(h.delay, msg.Attempt), err)
}

// patience returns the delay after an attempt at an unavailable endpoint. Each delay is four times the previous one.
func patience(first time.Duration, attempt int) time.Duration {
	d := time.Duration(min(float64(first)*math.Pow(4, float64(max(attempt-1, 0))), float64(maxPause)))
	return d/2 + rand.N(d/2+1)
}

const (
	// maxPause limits how long a busy endpoint holds back all of its jobs, and the delays that this package chooses.
	maxPause = 5 * time.Minute
	// maxRetryAfter limits the delay that an endpoint can request for one failed job.
	maxRetryAfter = 24 * time.Hour
)

// parseDelay parses a header such as Retry-After, which contains a number of seconds or a date. The standard allows only whole
// seconds, but some rate limiters send a fraction. The delay is zero for a date in the past.
func parseDelay(text string) (delay time.Duration, ok bool) {
	if seconds, err := strconv.ParseFloat(text, 64); err == nil && seconds >= 0 && !math.IsInf(seconds, 0) {
		return time.Duration(min(seconds, math.MaxInt32) * float64(time.Second)), true
	}
	at, err := http.ParseTime(text)
	return max(time.Until(at), 0), err == nil
}
