package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/job/wildcard"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
)

// This file refuses the configured rules that would not hold. migrations/functions/rules_checks.sql does the same for rules that are
// created in SQL.

// checkOverrides returns an error for each rule that switches off the order or a limit of a wider rule without setting Override.
// Stored rules are ignored, because they would keep a corrected configuration from starting.
func (c RelayConfig) checkOverrides() error {
	var errs []error
	for _, narrow := range c.Subjects {
		for _, wide := range c.Subjects {
			if narrow.Override || !narrow.precedes(wide) {
				continue
			}
			lost, own := "limits", "give the rule for "+narrow.Pattern+" such limits of its own, "
			if wide.Ordered { // repeating it does not help, because jobs under different rules are not ordered relative to each other
				lost, own = "order", ""
			} else if narrow.hasLimitsOf(wide) || c.isForAllJobs(wide.Pattern) {
				continue
			}
			errs = append(errs, fmt.Errorf("the rule for %s would switch off the %s of the rule for %s, because only one rule applies to a job: "+
				"%sreplace both with %s, which applies to all of %[3]s, or add override: true to the rule for %[1]s",
				narrow.Pattern, lost, wide.Pattern, own, wide.mergedYAML(narrow)))
		}
	}
	return errors.Join(errs...)
}

// precedes reports whether r applies to some subjects that other matches too. It follows the view jetbox.rule.
func (r Rule) precedes(other Rule) bool {
	wildcards := func(r Rule) int { return strings.Count(r.Pattern, "*") + strings.Count(r.Pattern, ">") }
	return cmp.Or(len(r.Pattern)-len(other.Pattern), wildcards(other)-wildcards(r), strings.Compare(other.Pattern, r.Pattern)) > 0 &&
		wildcard.Overlap([]string{r.Pattern}, []string{other.Pattern})
}

// limitKeys names the results of Rule.limits.
var limitKeys = [...]string{"at_once", "at_once_per_key", "per_second", "per_second_per_key"}

func (r Rule) limits() [len(limitKeys)]float64 {
	return [...]float64{float64(r.AtOnce), float64(r.AtOncePerKey), r.PerSecond, r.PerSecondPerKey}
}

// hasLimitsOf reports whether r sets each kind of limit that other sets.
func (r Rule) hasLimitsOf(other Rule) bool {
	for i, limit := range other.limits() {
		if limit > 0 && r.limits()[i] == 0 {
			return false
		}
	}
	return true
}

// isForAllJobs reports whether pattern is jobs.>, or covers every subject that the work queues declare. The limits of such a rule
// are a fallback for the jobs that have no other rule.
func (c RelayConfig) isForAllJobs(pattern string) bool {
	var subjects []string
	for _, s := range c.Streams {
		if s.Retention == jetstream.WorkQueuePolicy {
			carried := streams.Carried(s)
			subjects = append(subjects, slices.DeleteFunc(carried, func(subject string) bool { return !slices.Contains(s.Subjects, subject) })...) // omit the imports
		}
	}
	return pattern == "jobs.>" || strings.HasSuffix(pattern, ">") && len(subjects) > 0 &&
		!slices.ContainsFunc(subjects, func(subject string) bool { return !wildcard.Covers(pattern, subject) })
}

// mergedYAML returns a rule for r's pattern under which the settings of both rules hold, as an entry for jetbox.yaml.
func (r Rule) mergedYAML(narrow Rule) string {
	settings := []string{fmt.Sprintf("subject: %q", r.Pattern)}
	add := func(isSet bool, key string, value any) {
		if isSet {
			settings = append(settings, fmt.Sprint(key, ": ", value))
		}
	}
	add(r.Ordered || narrow.Ordered, "ordered", true)
	add(r.SkipDead || !r.Ordered && narrow.SkipDead, "skip_dead", true)
	add(r.Fair || narrow.Fair, "fair", true)
	for i, limit := range r.limits() {
		other := narrow.limits()[i]
		add(limit+other > 0, limitKeys[i], min(cmp.Or(limit, other), cmp.Or(other, limit)))
	}
	add(r.Burst+narrow.Burst > 0, "burst", cmp.Or(r.Burst, narrow.Burst))
	add(r.Override, "override", true)
	return "{" + strings.Join(settings, ", ") + "}"
}

const checkConsumersSQL = `
SELECT jetbox.check_consumers(r.key) FROM jsonb_each(@rules::jsonb) r
WHERE NOT EXISTS (SELECT FROM jetbox.subject s WHERE s.pattern = r.key AND s.ordered >= (r.value ->> 'ordered')::boolean)`

// checkConsumers returns an error, for which database.IsRefused is true, if a new rule of p would hold for only one of several consumers.
func (p program) checkConsumers(ctx context.Context, tx pgx.Tx) error {
	if len(p.rules) == 0 {
		return nil
	}
	return database.Exec(ctx, tx, "check the new rules", checkConsumersSQL, p.args())
}
