package inbox

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jetboxhq/jetbox/inbox/internal/broker"
)

func TestPersist_ReconnectsPromptlyHoweverOftenTheConsumerChanges(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := &queueWorker{log: slog.New(slog.DiscardHandler)}
		changes, last := 0, time.Now()
		err := w.persist(t.Context(), "reconnect", func() (over bool, err error) {
			if waited := time.Since(last); waited > time.Second {
				t.Errorf("the worker waited %v after change %d", waited, changes)
			}
			if changes, last = changes+1, time.Now(); changes == 30 {
				return true, nil
			}
			return false, broker.ErrChanged
		})
		if err != nil {
			t.Error(err)
		}
	})
}
