package delivery

import (
	"testing"

	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
)

func TestDelivery_CountsACrashOnlyIfItWasAlreadyASuspect(t *testing.T) {
	t.Parallel()
	for kind, want := range map[deadletter.Kind]struct {
		attempt       int
		suspect, last bool
	}{deadletter.Suspected: {1, true, false}, deadletter.Crashed: {2, true, true}, deadletter.Failed: {2, false, true}} {
		d := Delivery{AfterCrash: true, Handler: &Handler{Limits: Limits{MaxAttempts: 1}}}
		d.Learn(Fact{Kind: "last " + string(kind), Attempt: 1, Error: deadletter.Unfinished})
		if d.Attempt != want.attempt || d.IsSuspect() != want.suspect || d.HadLastAttempt() != want.last {
			t.Errorf("after %q: attempt %d, IsSuspect = %t, HadLastAttempt = %t, want %+v", kind, d.Attempt, d.IsSuspect(), d.HadLastAttempt(), want)
		}
	}
}
