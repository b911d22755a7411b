package delivery

import (
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
)

func TestDecide_MapsHistoryAndRunToOneOutcome(t *testing.T) {
	t.Parallel()
	broken := errors.New("broken")
	failed, busy := Run{Failure: broken}, Run{Failure: verdict.Busy(0, broken)}
	first, last := History{Attempt: 1}, History{Attempt: 3}
	three := Limits{MaxAttempts: 3}
	hour := Limits{MaxAttempts: 100, GiveUpAfter: time.Hour}
	later := Limits{MaxAttempts: 3, AnswerWithin: time.Hour}
	for name, tt := range map[string]struct {
		history History
		run     Run
		limits  Limits
		kind    Kind
		delay   time.Duration
		reason  string
	}{
		"success":                       {first, Run{}, three, Succeeded, 0, ""},
		"success at the last attempt":   {last, Run{}, three, Succeeded, 0, ""},
		"declined":                      {first, Run{Declined: true}, three, Declined, 0, ""},
		"declined without waiting":      {first, Run{Declined: true}, later, Declined, 0, ""},
		"started":                       {first, Run{}, later, Awaiting, time.Minute, ""},
		"started at the last attempt":   {last, Run{}, later, Awaiting, 0, ""},
		"failure":                       {History{Attempt: 2}, failed, three, Retry, 2 * time.Minute, ""},
		"failure at the last attempt":   {last, failed, three, Dead, 0, "attempt 3 of 3 failed: broken"},
		"permanent failure":             {first, Run{Failure: verdict.Permanent(broken)}, three, Dead, 0, "broken"},
		"refusal":                       {first, Run{Failure: verdict.Refuse(broken)}, Limits{}, Dead, 0, "broken"},
		"busy":                          {first, busy, three, Deferred, time.Second, ""},
		"busy at the last attempt":      {last, busy, three, Deferred, time.Second, ""},
		"failure just before the limit": {History{Attempt: 9, FailingFor: 59 * time.Minute}, failed, hour, Retry, time.Minute, ""},
		"failure after the limit":       {History{Attempt: 9, FailingFor: 2 * time.Hour}, failed, hour, Dead, 0, "attempt 9 failed, and the message has been failing for 2 h: broken"},
		"busy just before the limit":    {History{Attempt: 1, FailingFor: time.Hour - time.Second}, busy, hour, Deferred, time.Second, ""},
		"busy after the limit":          {History{Attempt: 1, LastKind: deadletter.Deferred, FailingFor: 2 * time.Hour}, busy, hour, Dead, 0, "the handler was still busy after 1 h: broken"},
		"done meanwhile":                {History{State: Done}, failed, three, Duplicate, 0, ""},
		"dead meanwhile":                {History{State: DeadLetter}, Run{}, three, AlreadyDead, 0, ""},
		"waiting in Postgres":           {History{State: Parked}, Run{}, three, Superseded, 0, ""},
		"running elsewhere":             {History{State: NotNow}, Run{}, three, Returned, AskAgain, ""},
	} {
		got := Decide(&tt.history, &tt.run, tt.limits, func(attempt int, _ error) time.Duration { return time.Duration(attempt) * time.Minute })
		reason := ""
		if got.Reason != nil {
			reason = got.Reason.Error()
		}
		if got.Kind == Deferred {
			got.Delay = got.Delay.Truncate(time.Second) // remove the jitter
		}
		if got.Kind != tt.kind || got.Delay != tt.delay || reason != tt.reason {
			t.Errorf("%s: Decide = %+v, want kind %d, delay %v and reason %q", name, got, tt.kind, tt.delay, tt.reason)
		}
	}
}

func TestConclude_VariesTheDelayOfMessagesThatAnotherWorkerHandles(t *testing.T) {
	t.Parallel()
	delays := map[time.Duration]bool{}
	for range 20 {
		d := Delivery{History: History{State: NotNow}}
		d.Meta = &jetstream.MsgMetadata{NumDelivered: 50}
		d.Conclude()
		if d.Outcome.Delay < Handover || d.Outcome.Delay > Handover+AskAgain {
			t.Fatalf("delay = %v, want at most about %v", d.Outcome.Delay, AskAgain)
		}
		delays[d.Outcome.Delay.Round(10*time.Millisecond)] = true
	}
	if len(delays) < 3 {
		t.Errorf("delays = %v, want them to differ, so that the messages are reordered", delays)
	}
}

func TestDecide_StartsTheLastAttemptWithin23HoursOfTheFirstByDefault(t *testing.T) {
	t.Parallel()
	for _, own := range []Limits{{}, {Timeout: time.Second}, {Timeout: time.Hour}, {Timeout: 5 * time.Hour}, {AnswerWithin: 2 * time.Hour}} {
		l := own.withDefaults(Limits{}, true)
		for _, took := range []time.Duration{0, max(l.Timeout, l.AnswerWithin)} {
			for delay := time.Minute; delay < 30*time.Hour; delay += 7 * time.Minute {
				var started time.Duration // since the start of the first attempt
				for h := (History{Attempt: 1}); ; h.Attempt++ {
					h.AttemptedFor = max(started-took, 0)
					o := Decide(&h, &Run{Failure: errors.New("broken")}, l, func(int, error) time.Duration { return delay })
					if o.Kind == Dead {
						break
					}
					started += took + o.Delay
				}
				if started < shortestPeriod || started+lateStart > 23*time.Hour {
					t.Fatalf("with %+v, attempts of %v and delays of %v, the last attempt is due after %v", own, took, delay, started)
				}
			}
		}
	}
}
