package outbox

import (
	"context"
	"time"

	"github.com/jetboxhq/jetbox/internal/database"
)

// migrations/functions/rules_merge.sql explains how the rules of running processes are merged.

// mergeRules makes the stored rules at least as strict as those of this process. Behind a pooler, it must be repeated every lookEvery.
func (s *settings) mergeRules(ctx context.Context) error {
	var validFor *time.Duration
	if s.pooled {
		validFor = new(3 * lookEvery)
	}
	return s.write(ctx, "merge the rules of the running processes", `SELECT jetbox.merge_rules($1, $2)`, s.args()["rules"], validFor)
}

// relaxRules undoes what only the rules of stopped processes have made stricter.
func (s *settings) relaxRules(ctx context.Context) error {
	stopped, err := database.ValueTx[bool](ctx, s.conn, "look for the rules of stopped processes", `SELECT jetbox.has_stopped_rules()`)
	if !stopped {
		return err
	}
	return s.mergeRules(ctx)
}
