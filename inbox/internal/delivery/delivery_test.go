package delivery

import (
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5/pgtype"

	"github.com/jetboxhq/jetbox/internal/deadletter"
)

func TestDayOf_IsTheDayOfAUUIDv7Alone(t *testing.T) {
	t.Parallel()
	infinity := pgtype.Date{InfinityModifier: pgtype.NegativeInfinity, Valid: true}
	day := func(y int, m time.Month, d int) pgtype.Date {
		return pgtype.Date{Time: time.Date(y, m, d, 0, 0, 0, 0, time.UTC), Valid: true}
	}
	for id, want := range map[string]pgtype.Date{
		"019c0000-0000-7000-8000-000000000000": day(2026, time.January, 27),
		"00000000-0000-7000-8000-000000000000": day(1970, time.January, 1),
		"00000526-5bff-7fff-bfff-ffffffffffff": day(1970, time.January, 1),
		"019c0000-0000-4000-8000-000000000000": infinity,
		"019c0000-0000-7000-0000-000000000000": infinity,
		"00000000-0000-0000-0000-000000000000": infinity,
	} {
		if got := DayOf(uuid.MustParse(id)); got != want {
			t.Errorf("DayOf(%s) = %v, want %v", id, got, want)
		}
	}
}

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
