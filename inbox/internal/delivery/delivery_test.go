package delivery

import (
	"testing"

	"github.com/jetboxhq/jetbox/internal/deadletter"
)

func TestDelivery_CountsACrashOnlyIfItWasAlreadyASuspect(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]struct {
		attempt       int
		suspect, last bool
	}{deadletter.Uncounted: {1, true, false}, deadletter.Unfinished: {2, true, true}, "no luck": {2, false, true}} {
		d := Delivery{AfterCrash: true, Handler: &Handler{Limits: Limits{MaxAttempts: 1}}}
		d.Learn(Fact{Kind: "tried", Attempt: 1, Error: text})
		if d.Attempt != want.attempt || d.IsSuspect() != want.suspect || d.HadLastAttempt() != want.last {
			t.Errorf("after %q: attempt %d, IsSuspect = %t, HadLastAttempt = %t, want %+v", text, d.Attempt, d.IsSuspect(), d.HadLastAttempt(), want)
		}
	}
}
