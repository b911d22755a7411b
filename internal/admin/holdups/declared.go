package holdups

import (
	"slices"
	"strings"
)

// NotStored is the value of Holdup.Check for rules and schedules that a running process declares and Postgres lacks.
const NotStored = "not_stored"

// notStored reports the rules and schedules that running processes have found missing.
func (f Facts) notStored() []Holdup {
	var missing []string
	var process string
	for _, d := range f.Daemons {
		if len(d.Details.NotStored) > 0 && !d.Dead() && !d.Details.Ended {
			missing, process = append(missing, d.Details.NotStored...), d.Kind+" on "+d.Host
		}
	}
	if len(missing) == 0 {
		return nil
	}
	slices.Sort(missing)
	return []Holdup{{
		Level: Stopped, Check: NotStored, What: "Some rules or schedules have no effect: " + strings.Join(slices.Compact(missing), ", ") + ".",
		Why:  "The " + process + " declares them, but only a relay stores rules and schedules in Postgres, and the leader has a different configuration.",
		Next: "Restart the relay and the workers with the same jetbox.yaml",
	}}
}
