package isolation

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"
)

func TestNoteDeadlock_SeparatesMessagesForLongerWhileDeadlocksRecur(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := &Watcher{Log: slog.New(slog.DiscardHandler)}
		for _, tt := range []struct{ calm, want int }{{0, 1}, {1, 4}, {1, 16}, {1, 60}, {1, 60}, {30, 1}} {
			time.Sleep(time.Duration(tt.calm) * time.Second)
			began := time.Now()
			for w.NoteDeadlock(); w.HasDeadlocked(); {
				time.Sleep(time.Second)
			}
			if got := time.Since(began); got != time.Duration(tt.want)*time.Second {
				t.Errorf("the messages ran separately for %v, want %d seconds", got, tt.want)
			}
		}
	})
}
