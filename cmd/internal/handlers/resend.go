package handlers

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"sync/atomic"
)

// maxSends limits how often one request is sent. If a reused connection is closed before the response arrives, net/http resends
// a request that has an Idempotency-Key on the next idle connection, and it does so without a limit. One retry is useful,
// because the server may have closed the connection for being idle. With more retries, a request that crashes the endpoint
// would crash it once for each connection in the pool.
const maxSends = 2

var errNoResponse = errors.New("the endpoint closed the connection without a response")

type sendsKey struct{}

// countSends returns a context that counts how many times one request is sent.
func countSends(ctx context.Context) context.Context {
	sends := new(atomic.Int32)
	return httptrace.WithClientTrace(context.WithValue(ctx, sendsKey{}, sends), &httptrace.ClientTrace{WroteHeaders: func() { sends.Add(1) }})
}

// limitSends fails a request that has been sent maxSends times. It is installed as http.Transport.Proxy, the only hook that
// runs before each retry and can return an error.
func limitSends(req *http.Request) (*url.URL, error) {
	if sends, ok := req.Context().Value(sendsKey{}).(*atomic.Int32); ok && sends.Load() >= maxSends {
		return nil, errNoResponse
	}
	return nil, nil
}
