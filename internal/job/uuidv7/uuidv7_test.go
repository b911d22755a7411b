package uuidv7

import (
	"testing"
	"time"

	"github.com/google/uuid"
)

func TestTime_HasTheDayOfAUUIDv7Alone(t *testing.T) {
	t.Parallel()
	for id, want := range map[string]string{
		"019c0000-0000-7000-8000-000000000000": "2026-01-27",
		"00000000-0000-7000-8000-000000000000": "1970-01-01",
		"00000526-5bff-7fff-bfff-ffffffffffff": "1970-01-01",
		"019c0000-0000-4000-8000-000000000000": "",
		"019c0000-0000-7000-0000-000000000000": "",
		"00000000-0000-0000-0000-000000000000": "",
	} {
		if got, ok := Time(uuid.MustParse(id)); ok != (want != "") || ok && (got.Format(time.DateOnly) != want || got.Location() != time.UTC) {
			t.Errorf("Time(%s) = %v, %t, want the UTC day %q", id, got, ok, want)
		}
	}
}
