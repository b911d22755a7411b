package cron_test

import (
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/internal/job/cron"
)

// minute is a moment, and what a person sees then on the clock and the calendar.
type minute struct {
	at    time.Time
	shown reading
	// new are the readings that the clock shows for the first time, or has just skipped.
	new []reading
}

type reading struct {
	month, day, hour, minute int
	weekday                  time.Weekday
}

func read(t time.Time) reading {
	return reading{int(t.Month()), t.Day(), t.Hour(), t.Minute(), t.Weekday()}
}

const minutesOfYear = 365 * 24 * 60

// steady is a clock that is never changed, in 2026.
var steady = sync.OnceValue(func() []reading {
	list := make([]reading, minutesOfYear)
	for i := range list {
		list[i] = read(time.Date(2026, 1, 1, 0, i, 0, 0, time.UTC))
	}
	return list
})

// year is how a zone's clock runs, minute by minute.
func year(t *testing.T, zone string) []minute {
	t.Helper()
	place, err := time.LoadLocation(zone)
	if err != nil {
		t.Fatal(err)
	}
	list, old := make([]minute, minutesOfYear), 0
	first := time.Date(2026, 1, 1, 0, 0, 0, 0, place)
	for i := range list {
		at := first.Add(time.Duration(i) * time.Minute)
		now := max(old, ((at.YearDay()-1)*24+at.Hour())*60+at.Minute()+1)
		list[i] = minute{at.UTC(), read(at), steady()[old:now]}
		old = now
	}
	return list
}

// due is the definition: which minutes an expression means. One for every hour is due
// whenever the clock shows it, and any other when the reading is new.
func due(year []minute, hourly bool, wanted func(reading) bool) (list []time.Time) {
	for _, m := range year {
		if hourly && wanted(m.shown) || !hourly && slices.ContainsFunc(m.new, wanted) {
			list = append(list, m.at)
		}
	}
	return list
}

// Clocks in Berlin and New York are changed by an hour, on Lord Howe Island by half of one.
func TestNext_IsWhatAClockOnTheWallShowsForAWholeYear(t *testing.T) {
	t.Parallel()
	for _, zone := range []string{"Europe/Berlin", "America/New_York", "Australia/Lord_Howe"} {
		minutes := year(t, zone)
		for expr, wanted := range map[string]func(reading) bool{
			"30 2 * * *":     func(r reading) bool { return r.hour == 2 && r.minute == 30 },
			"15 1,2 * * *":   func(r reading) bool { return (r.hour == 1 || r.hour == 2) && r.minute == 15 },
			"*/10 0-5 * * *": func(r reading) bool { return r.hour <= 5 && r.minute%10 == 0 },
			"@daily":         func(r reading) bool { return r.hour == 0 && r.minute == 0 },
			"0 3 13 * fri":   func(r reading) bool { return r.hour == 3 && r.minute == 0 && (r.day == 13 || r.weekday == time.Friday) },
			"45 1 */7 * 0": func(r reading) bool {
				return r.hour == 1 && r.minute == 45 && r.day%7 == 1 && r.weekday == time.Sunday
			},
			"5 * * * *":    func(r reading) bool { return r.minute == 5 },
			"@hourly":      func(r reading) bool { return r.minute == 0 },
			"*/20 * * 3 *": func(r reading) bool { return r.minute%20 == 0 && r.month == 3 },
		} {
			s, err := cron.Parse(expr, zone)
			if err != nil {
				t.Fatal(err)
			}
			var got []time.Time
			for at := s.Next(minutes[0].at.Add(-time.Second)); !at.After(minutes[len(minutes)-1].at); at = s.Next(at) {
				got = append(got, at)
			}
			hourly := expr == "@hourly" || strings.Fields(expr + " 1")[1] == "*"
			if want := due(minutes, hourly, wanted); !slices.Equal(got, want) {
				t.Errorf("%s in %s: %s", expr, zone, difference(got, want))
			}
		}
	}
}

func difference(got, want []time.Time) string {
	for i := range min(len(got), len(want)) {
		if !got[i].Equal(want[i]) {
			return "got " + got[i].String() + ", want " + want[i].String()
		}
	}
	return "another number of times"
}

func TestNext_FollowsTheRulesForAChangedClock(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct{ expr, after, want string }{
		"a skipped time runs after the gap":   {"30 2 * * *", "2026-03-28T12:00:00+01:00", "2026-03-29T03:00:00+02:00"},
		"the day after it runs at its time":   {"30 2 * * *", "2026-03-29T03:00:00+02:00", "2026-03-30T02:30:00+02:00"},
		"a repeated time runs the first time": {"30 2 * * *", "2026-10-24T12:00:00+02:00", "2026-10-25T02:30:00+02:00"},
		"and not the second time":             {"30 2 * * *", "2026-10-25T02:30:00+02:00", "2026-10-26T02:30:00+01:00"},
		"an hourly one runs in both hours":    {"30 * * * *", "2026-10-25T02:30:00+02:00", "2026-10-25T02:30:00+01:00"},
		"and not twice after the gap":         {"30 * * * *", "2026-03-29T01:30:00+01:00", "2026-03-29T03:30:00+02:00"},
		"an interval has its own grid":        {"@every 90m", "2026-03-29T00:00:00Z", "2026-03-29T01:30:00Z"},
		"the last day of February":            {"0 9 L * *", "2028-01-31T12:00:00Z", "2028-02-29T09:00:00+01:00"},
		"the first Monday":                    {"0 9 * * 1#1", "2026-03-02T12:00:00Z", "2026-04-06T09:00:00+02:00"},
		"the last Sunday, in its gap":         {"30 2 * * sun#L", "2026-03-01T00:00:00Z", "2026-03-29T03:00:00+02:00"},
		"Sunday is also 7":                    {"0 9 * * 7#2", "2026-03-01T00:00:00Z", "2026-03-08T09:00:00+01:00"},
		"seconds come first":                  {"*/20 30 9 * * *", "2026-03-02T09:30:20+01:00", "2026-03-02T09:30:40+01:00"},
		"the 29th of February":                {"0 0 29 2 *", "2096-03-01T00:00:00Z", "2104-02-29T00:00:00+01:00"},
	} {
		s, err := cron.Parse(tt.expr, "Europe/Berlin")
		if err != nil {
			t.Fatal(err)
		}
		after, _ := time.Parse(time.RFC3339, tt.after)
		if want, _ := time.Parse(time.RFC3339, tt.want); !s.Next(after).Equal(want) {
			t.Errorf("%s: %s after %s is %s, want %s", name, tt.expr, tt.after, s.Next(after), want)
		}
	}
}
