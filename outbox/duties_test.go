package outbox

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// A failing task keeps failing every few seconds until an operator fixes the cause.
func TestDuty_LogsEachErrorOnce(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	conn, err := testenv.Database(t).Acquire(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Release()
	var log strings.Builder
	results := []error{errors.New("no stream"), errors.New("no stream"), errors.New("no right"), nil, errors.New("no stream")}
	d := duty{name: "look", do: func(context.Context) error {
		err := results[0]
		results = results[1:]
		return err
	}}
	for len(results) > 0 {
		if err := d.run(t.Context(), conn.Conn(), slog.New(slog.NewTextHandler(&log, nil))); err != nil {
			t.Error(err)
		}
	}
	if a, b := strings.Count(log.String(), "no stream"), strings.Count(log.String(), "no right"); a != 2 || b != 1 {
		t.Errorf("log = %s, want one line for each new error", &log)
	}
}
