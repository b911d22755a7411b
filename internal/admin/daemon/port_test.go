package daemon

import (
	"context"
	"log/slog"
	"net/http"
	"testing"
)

func TestPort_AnswersHealthChecksAndHoldsOtherRequestsWhileTheDaemonStarts(t *testing.T) {
	t.Parallel()
	p, err := Open(t.Context(), "127.0.0.1:0", slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	status := func(path string) int {
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+p.Addr.String()+path, nil)
		if err != nil {
			t.Error(err)
			return 0
		}
		res, err := client.Do(req)
		if err != nil {
			t.Error(err)
			return 0
		}
		defer res.Body.Close()
		return res.StatusCode
	}
	early := make(chan int, 1)
	go func() { early <- status("/jobs") }()
	if live, ready := status("/healthz"), status("/readyz"); live != http.StatusOK || ready != http.StatusServiceUnavailable {
		t.Errorf("during the start, /healthz = %d and /readyz = %d, want 200 and 503", live, ready)
	}

	p.Handler = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusAccepted) })
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- p.Run(ctx) }()
	if job, ready := <-early, status("/readyz"); job != http.StatusAccepted || ready != http.StatusAccepted {
		t.Errorf("after the start, /jobs = %d and /readyz = %d, want the handler's 202", job, ready)
	}
	stop()
	if err := <-ended; err != nil {
		t.Errorf("Run = %v", err)
	}
	if job, ready := status("/jobs"), status("/readyz"); job != http.StatusAccepted || ready != http.StatusServiceUnavailable {
		t.Errorf("while the daemon drains, /jobs = %d and /readyz = %d, want 202 and 503", job, ready)
	}
}
