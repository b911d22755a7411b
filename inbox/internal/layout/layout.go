// Package layout derives the subjects of a stream's consumers from what the workers have declared. The result depends only on
// the declarations, so processes with different configurations agree on it. migrations/functions/declarations.sql
// describes how declarations are stored.
package layout

import (
	"cmp"
	"slices"
	"time"

	"github.com/jetboxhq/jetbox/internal/job/wildcard"
)

// Declaration describes one queue of one process.
type Declaration struct {
	Consumer string
	Program  string   // the consumer of the process's default queue
	Filters  []string // the subjects that the queue asks for
	Handled  []string // the part of Filters for which the queue has handlers
	Scope    []string // the subjects for which the process is responsible, even without a handler
	AckWait  time.Duration
	Fallback bool      // the process has no configuration of its own
	Since    time.Time // when processes began to run this configuration
	Live     bool      // the process is running
}

// Consumer is the required configuration of a consumer.
type Consumer struct {
	Filters []string // empty if other consumers have all of its subjects
	AckWait time.Duration
}

// Equal reports whether c and other are the same configuration.
func (c Consumer) Equal(other Consumer) bool {
	return c.AckWait == other.AckWait && slices.Equal(c.Filters, other.Filters)
}

// Derive returns the configuration of the named consumer.
//
// A work queue allows only one consumer per subject, so if exclusive is true, subjects are assigned in this order:
//
//  1. The subjects that running workers have handlers for. The newest configuration comes first.
//  2. The subjects of programs that are not running at the moment, whose messages must wait for them.
//  3. The other subjects that running workers ask for, such as the rest of the stream.
//  4. The subjects in overdue, whose messages have waited too long for a handler and must become dead letters.
//
// A subject is skipped if it overlaps with a subject that another consumer already has.
func Derive(name string, declarations []Declaration, overdue []string, exclusive bool) Consumer {
	ds := slices.SortedStableFunc(slices.Values(declarations), byPrecedence)
	if !exclusive {
		ds = slices.DeleteFunc(ds, func(d Declaration) bool { return d.Consumer != name })
	}
	live := slices.DeleteFunc(slices.Clone(ds), func(d Declaration) bool { return !d.Live })
	assigned := assignment{}
	for _, d := range ds {
		for _, subject := range d.Handled {
			if !yields(d, subject, live) {
				assigned.add(d.Consumer, subject)
			}
		}
	}
	for _, d := range live {
		for _, subject := range d.Filters {
			assigned.add(d.Consumer, subject)
		}
	}
	for _, subject := range overdue {
		if i := slices.IndexFunc(live, func(d Declaration) bool { return wildcard.AnyCovers(d.Scope, subject) }); i >= 0 {
			assigned.add(live[i].Consumer, subject)
		}
	}
	c := Consumer{Filters: Widest(assigned[name])}
	if i := slices.IndexFunc(live, func(d Declaration) bool { return d.Consumer == name }); i >= 0 {
		c.AckWait = live[i].AckWait
	}
	return c
}

// byPrecedence sorts declarations by their priority for a subject that several of them ask for.
func byPrecedence(a, b Declaration) int {
	last := func(is bool) int {
		if is {
			return 1
		}
		return 0
	}
	return cmp.Or(last(a.Fallback)-last(b.Fallback), last(!a.Live)-last(!b.Live), b.Since.Compare(a.Since), cmp.Compare(a.Consumer, b.Consumer))
}

// yields reports whether d must leave subject to a running worker of another program, whose handler has a wider pattern. NATS cannot
// exclude a subject from a pattern, so taking the subject would stop all other messages of that handler.
func yields(d Declaration, subject string, live []Declaration) bool {
	return slices.ContainsFunc(live, func(other Declaration) bool {
		return other.Program != d.Program && !other.Fallback && slices.ContainsFunc(other.Handled, func(pattern string) bool {
			return wildcard.Covers(pattern, subject) && !wildcard.AnyCovers(d.Handled, pattern)
		})
	})
}

// assignment maps each consumer to its subjects.
type assignment map[string][]string

// add gives subject to consumer, unless it overlaps with a subject of another consumer.
func (a assignment) add(consumer, subject string) {
	for other, subjects := range a {
		if other != consumer && wildcard.Overlap(subjects, []string{subject}) {
			return
		}
	}
	if !slices.Contains(a[consumer], subject) {
		a[consumer] = append(a[consumer], subject)
	}
}

// Widest removes the subjects that another subject in the list covers, because NATS rejects overlapping filters.
func Widest(subjects []string) []string {
	subjects = slices.Compact(slices.Sorted(slices.Values(subjects)))
	return slices.DeleteFunc(slices.Clone(subjects), func(s string) bool {
		return slices.ContainsFunc(subjects, func(other string) bool { return other != s && wildcard.Covers(other, s) })
	})
}

// Intersect returns the part of filters that one of subjects matches. If a subject and a filter overlap without either
// covering the other, the result contains the subject.
func Intersect(filters, subjects []string) (both []string) {
	for _, filter := range filters {
		for _, subject := range subjects {
			if wildcard.Covers(subject, filter) {
				both = append(both, filter)
			} else if wildcard.Overlap([]string{subject}, []string{filter}) {
				both = append(both, subject)
			}
		}
	}
	return Widest(both)
}
