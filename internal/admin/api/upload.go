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

// A job may be as large as the outbox allows. Request bodies larger than maxBody share a memory budget. They reserve memory
// only as their data arrives, so a stalled client does not block other clients.
const (
	maxBody      = 1 << 20
	maxPayload   = 64 << 20
	maxJob       = maxPayload + maxBody
	sharedMemory = 32 << 20
	collected    = 16 << 20 // a body larger than this triggers a garbage collection

	bodyTimeout  = 15 * time.Second // the timeout for receiving each chunk of maxBody bytes
	largeTimeout = time.Minute      // the timeout for receiving a large body, and again for storing it
)

// bodyLimit returns the maximum size of a request body.
func bodyLimit(method, path string) int64 {
	if method == http.MethodPost && path == "/jobs" {
		return maxJob
	}
	return maxBody
}

var (
	errNoBody   = problem(http.StatusBadRequest, "invalid_request", "a request body is required: send a JSON object as described at /docs")
	errTooSlow  = problem(http.StatusRequestTimeout, "body_too_slow", "timed out while reading the request body")
	errTooLarge = problem(http.StatusRequestEntityTooLarge, "body_too_large",
		"the body exceeds the limit of 1 MiB, or 64 MiB for a job: store large data elsewhere and send a reference to it")
	errCutOff = problem(http.StatusInternalServerError, "internal", "the request body could not be read completely")
)

// uploads holds the resources that all large request bodies share.
type uploads struct {
	memory  *semaphore.Weighted
	last    chan struct{} // held by the one upload that may exceed the memory budget, which prevents a deadlock
	storing chan struct{} // held by the one upload that is being written to Postgres, which leaves the other connections for small jobs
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

// receive is a middleware that reads the whole request body, and passes it to the operation in the context.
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

// upload is a request body that is being received. Errors from setting deadlines are ignored, because the ResponseWriters in tests
// do not support them.
type upload struct {
	*uploads
	from  io.Reader
	conn  *http.ResponseController
	begin time.Time
	body  []byte

	held    int64 // the bytes reserved from the memory budget
	isLast  bool
	storing bool
}

// read reads the whole body. The length is negative if the client sent no Content-Length.
func (u *upload) read(ctx context.Context, length int64) (err error) {
	body := make([]byte, 0, min(length, maxBody)+1)
	if length < 0 {
		length, body = maxJob, make([]byte, 0, 4096)
	}
	for due := 0; ; {
		if len(body) >= due {
			due = len(body) + maxBody
			_ = u.conn.SetReadDeadline(time.Now().Add(min(bodyTimeout, largeTimeout-time.Since(u.begin))))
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
			// Clear the read deadline, which would otherwise cancel the request during the database work.
			_ = u.conn.SetReadDeadline(time.Time{})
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

// grow returns a copy of body with four times the capacity. If that would exceed half of the expected length, it
// allocates room for the whole body instead, which avoids another copy.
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

// reserve waits for n bytes of the memory budget. If the budget is exhausted, one upload at a time may exceed it.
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

// store waits until no other large body is being written to the database.
func (u *upload) store(ctx context.Context) error {
	select {
	case u.uploads.storing <- struct{}{}:
		u.storing = true
		// Extend the write deadline, because the server's default deadline has been running since the request began.
		_ = u.conn.SetWriteDeadline(time.Now().Add(2 * largeTimeout))
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// end releases the upload's memory and slots.
func (u *upload) end() {
	// Drop the body explicitly. A Postgres connection retains the context of its last statement, which refers to u.
	u.body = nil
	if u.isLast || u.held > collected {
		runtime.GC() // free this body before the next one is allocated
	}
	u.memory.Release(u.held)
	if u.isLast {
		<-u.last
	}
	if u.storing {
		<-u.uploads.storing
	}
}
