package daemon

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"time"
)

// A request may already be in transit when the daemon begins to shut down.
func TestHTTP_AnswersOnConnectionsThatClientsHave(t *testing.T) {
	t.Parallel()
	ln, err := listen(t.Context(), "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, shutdown := context.WithCancel(t.Context())
	defer shutdown()
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { _, _ = io.Copy(w, r.Body) })
	stopped := make(chan error, 1)
	go func() { stopped <- HTTP{ln, handler, slog.New(slog.DiscardHandler)}.Run(ctx) }()
	client := &http.Client{Transport: &http.Transport{}}
	post := func() (closes bool) {
		t.Helper()
		res, err := client.Post("http://"+ln.Addr().String(), "text/plain", strings.NewReader("job"))
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		if body, err := io.ReadAll(res.Body); string(body) != "job" {
			t.Errorf("answer = %q, %v", body, err)
		}
		return res.Close
	}
	if post() {
		t.Error("the connection ends after the first request")
	}
	shutdown()
	awaitRefusal(ln.Addr().String())
	if !post() {
		t.Error("the connection stays open while the daemon stops")
	}
	begin := time.Now()
	if err := <-stopped; err != nil || time.Since(begin) > lastRequests/2 {
		t.Errorf("Run = %v after %s, want nil as soon as no connection is open", err, time.Since(begin))
	}
}
