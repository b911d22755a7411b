package node_test

import (
	"fmt"
	"log/slog"
	"os"
	"strings"
	"testing"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/admin/api"
	"github.com/jetboxhq/jetbox/internal/node"
	"github.com/jetboxhq/jetbox/outbox"
)

func TestBudget_HasTheTotalsThatTheManualGives(t *testing.T) {
	t.Parallel()
	total := func(queues map[string]inbox.Queue) int {
		return node.NewBudget(t.Context(), node.Parts{
			Relay: &outbox.RelayConfig{OwnBroker: true}, Worker: &inbox.WorkerConfig{Queues: queues},
			Handlers: []inbox.Handler{inbox.SQLFunction("jobs.x", "work")}, API: api.MaxConns,
		}, 97, slog.New(slog.DiscardHandler)).Total()
	}
	want := fmt.Sprintf("up to %d connections, or %d with several queues", total(nil), total(map[string]inbox.Queue{"urgent": {}, "bulk": {}}))
	text, err := os.ReadFile("../../docs/hosting.md")
	if err != nil || !strings.Contains(strings.Join(strings.Fields(string(text)), " "), want) {
		t.Errorf("docs/hosting.md does not say %q (%v)", want, err)
	}
}
