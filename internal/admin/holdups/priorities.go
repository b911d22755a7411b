package holdups

// PriorityIgnored is the value of Holdup.Check for a subject whose jobs have priorities but no limit.
const PriorityIgnored = "priority_ignored"

// ignoredPriority is a row of jetbox.ignored_priority.
type ignoredPriority struct{ Subject, Fix string }

const ignoredPrioritiesSQL = `SELECT subject, fix FROM jetbox.ignored_priority ORDER BY subject LIMIT 10`

// priorities reports the subjects whose priorities have no effect.
func (f Facts) priorities() (list []Holdup) {
	for _, p := range f.ignored {
		list = append(list, Holdup{
			Level: Slow, Check: PriorityIgnored, Subject: p.Subject, What: "The priorities of jobs on " + p.Subject + " have no effect.",
			Why: "A priority only orders the jobs that wait for a limit, and this subject has neither at_once nor per_second.", Next: p.Fix,
		})
	}
	return list
}
