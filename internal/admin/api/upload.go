package api

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"runtime"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"
	"golang.org/x/sync/semaphore"
)

// A job may be as large as the outbox takes. All jobs beyond maxBody share a limited memory, in which each takes what has
// arrived of it. So a client that stops sending holds up no other.
const (
	maxBody      = 1 << 20
	maxPayload   = 64 << 20
	maxJob       = maxPayload + maxBody
	sharedMemory = 32 << 20
	collected    = 16 << 20 // after a body of this size, its memory is made free at once

	bodyTimeout  = 15 * time.Second // for each maxBody to arrive
	largeTimeout = time.Minute      // for a large body to arrive, and then to be stored
)

// bodyLimit is how large the body of a request may be.
func bodyLimit(method, path string) int64 {
	if method == http.MethodPost && path == "/jobs" {
		return maxJob
	}
	return maxBody
}

var (
	errNoBody   = problem(http.StatusBadRequest, "invalid_request", "a body is required: send a JSON object, see /docs")
	errTooSlow  = problem(http.StatusRequestTimeout, "body_too_slow", "the body did not arrive in time")
	errTooLarge = problem(http.StatusRequestEntityTooLarge, "body_too_large",
		"the body is larger than 1 MiB, or 64 MiB for a job: keep large data elsewhere and send where it is")
	errCutOff = problem(http.StatusInternalServerError, "internal", "the request could not be read to its end")
)

// uploads are the large bodies of all requests.
type uploads struct {
	memory  *semaphore.Weighted
	last    chan struct{} // held by the one upload that goes on when the memory is full, so that it does not stay full
	storing chan struct{} // held by the one that is written to the database: the others leave connections for small jobs
}

func newUploads() *uploads {
	return &uploads{semaphore.NewWeighted(sharedMemory), make(chan struct{}, 1), make(chan struct{}, 1)}
}

type uploadKey struct{}

// bodyOf returns the body that receive has read for this request.
func bodyOf(ctx context.Context) []byte {
	if u, ok := ctx.Value(uploadKey{}).(*upload); ok {
		return u.body
	}
	return nil
}

// receive reads the whole body of a job, and passes it on in the context.
func (a *API) receive(c huma.Context, next func(huma.Context)) {
	r, w := humago.Unwrap(c)
	u := &upload{uploads: a.uploads, from: r.Body, conn: http.NewResponseController(w), begin: time.Now()}
	defer u.end()
	err := u.read(r.Context(), r.ContentLength)
	if err == nil && len(u.body) > maxBody {
		err = u.store(r.Context())
	}
	if err != nil {
		write(c, a.fail(r.Context(), err))
		return
	}
	next(huma.WithValue(c, uploadKey{}, u))
}

// upload is one body. The errors of its connection's deadlines are ignored: a writer of a test has none.
type upload struct {
	*uploads
	from  io.Reader
	conn  *http.ResponseController
	begin time.Time
	body  []byte

	held    int64 // of the memory
	isLast  bool
	storing bool
}

// read reads the body, whose length is negative if the client has not said it.
func (u *upload) read(ctx context.Context, length int64) (err error) {
	body := make([]byte, 0, min(length, maxBody)+1)
	if length < 0 {
		length, body = maxJob, make([]byte, 0, 4096)
	}
	for due := 0; ; {
		if len(body) >= due {
			due = len(body) + maxBody
			_ = u.conn.SetReadDeadline(earlier(time.Now().Add(bodyTimeout), u.begin.Add(largeTimeout)))
		}
		n, err := u.from.Read(body[len(body):cap(body)])
		body = body[:len(body)+n]
		timeout, _ := errors.AsType[net.Error](err)
		switch {
		case len(body) > maxJob:
			return errTooLarge
		case errors.Is(err, io.EOF) && len(body) == 0:
			return errNoBody
		case errors.Is(err, io.EOF):
			_ = u.conn.SetReadDeadline(time.Time{}) // it would end the request while the database works
			u.body = body
			return nil
		case timeout != nil && timeout.Timeout():
			return errTooSlow
		case err != nil:
			return errCutOff
		case len(body) == cap(body):
			if body, err = u.grow(ctx, body, int(length)); err != nil {
				return err
			}
			due = 0
		}
	}
}

// grow returns body with more room. The last step makes room for all that is to come, so that little is copied twice.
func (u *upload) grow(ctx context.Context, body []byte, length int) ([]byte, error) {
	size := 4 * cap(body)
	if size > length/2 {
		size = length + 1
	}
	if size > maxBody+1 {
		if err := u.reserve(ctx, int64(size)-u.held); err != nil {
			return nil, err
		}
	}
	return append(make([]byte, 0, size), body...), nil
}

// reserve waits for n bytes of the memory. While it is full, one upload goes on beyond it.
func (u *upload) reserve(ctx context.Context, n int64) error {
	for !u.isLast {
		if u.memory.TryAcquire(n) {
			u.held += n
			return nil
		}
		select {
		case u.last <- struct{}{}:
			u.isLast = true
		case <-time.After(50 * time.Millisecond):
		case <-ctx.Done():
			return ctx.Err()
		}
		u.begin = time.Now()
	}
	return nil
}

// store waits until no other large body is written to the database.
func (u *upload) store(ctx context.Context) error {
	select {
	case u.uploads.storing <- struct{}{}:
		u.storing = true
		_ = u.conn.SetWriteDeadline(time.Now().Add(2 * largeTimeout)) // the server's own counts from the request's first byte
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// end lets others have the memory.
func (u *upload) end() {
	u.body = nil // a connection to Postgres keeps the context of its last statement
	if u.isLast || u.held > collected {
		runtime.GC() // else the next body would come on top of this one
	}
	u.memory.Release(u.held)
	if u.isLast {
		<-u.last
	}
	if u.storing {
		<-u.uploads.storing
	}
}

func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}
