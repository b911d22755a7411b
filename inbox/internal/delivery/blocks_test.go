package delivery

import (
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
)

func TestBlocks_EndsWhenALastAttemptSucceeds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		h := &Handler{Gate: verdict.NewGate(slog.New(slog.DiscardHandler)), Limits: Limits{GiveUpAfter: time.Second}}
		_ = h.Gate.Failed("", time.Now(), verdict.Busy(time.Minute, errors.New("over quota"))) // only the closed gate matters
		time.Sleep(time.Second)
		if fresh, last := (&Delivery{Handler: h}).blocked(), (&Delivery{Handler: h, History: History{FailingFor: time.Second}}).blocked(); fresh == nil || last != nil {
			t.Fatalf("a new message got %v and a last attempt got %v, want only the new message to be blocked", fresh, last)
		}
		h.Gate.Succeeded("", time.Now())
		if err := (&Delivery{Handler: h}).blocked(); err != nil {
			t.Errorf("a new message is still blocked: %v", err)
		}
	})
}
