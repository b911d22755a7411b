package delivery

import (
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5/pgtype"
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

func TestDelivery_IsASuspectAfterACrashOnlyAtItsLastAttempt(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		afterCrash  bool
		maxAttempts int
		want        bool
	}{{true, 1, true}, {true, 2, false}, {false, 1, false}} {
		d := Delivery{History: History{Attempt: 1}, AfterCrash: tt.afterCrash, Handler: &Handler{Limits: Limits{MaxAttempts: tt.maxAttempts}}}
		if got := d.IsSuspect(); got != tt.want {
			t.Errorf("%+v: IsSuspect = %v", tt, got)
		}
	}
}
