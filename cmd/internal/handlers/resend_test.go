package handlers

import (
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
)

func TestHTTP_SendsARequestAtMostTwiceIfTheEndpointHangsUp(t *testing.T) {
	t.Parallel()
	const idle = 8
	for name, body := range map[string]string{"with a body": `"bad"`, "without a body": ""} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var arrived sync.WaitGroup
			var hangUps atomic.Int32
			arrived.Add(idle)
			h := endpoint(t, func(_ http.ResponseWriter, r *http.Request) {
				if got, _ := io.ReadAll(r.Body); string(got) != payload {
					hangUps.Add(1)
					panic(http.ErrAbortHandler)
				}
				arrived.Done()
				arrived.Wait() // each of these requests needs a connection of its own
			})
			var calls sync.WaitGroup
			for range idle {
				calls.Go(func() {
					if _, err := h.Call(t.Context(), message()); err != nil {
						t.Error(err)
					}
				})
			}
			calls.Wait()
			bad := message()
			bad.Payload = []byte(body)
			if _, err := h.Call(t.Context(), bad); err == nil || hangUps.Load() > maxSends {
				t.Errorf("the endpoint got %d requests, and Call returned %v; want an error after at most %d", hangUps.Load(), err, maxSends)
			}
		})
	}
}
