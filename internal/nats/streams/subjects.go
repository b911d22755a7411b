package streams

import (
	"slices"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/job/wildcard"
)

// Filters are the subjects of a consumer, sorted; the server has a field for a single one. None stands for all.
func Filters(c jetstream.ConsumerConfig) []string {
	if c.FilterSubject != "" {
		return []string{c.FilterSubject}
	}
	return slices.Sorted(slices.Values(c.FilterSubjects))
}

// Untaken returns the subjects of want that the stream which exists does not take, and will not get from the relay,
// because nobody has asked for them. Fix is what a person can write in jetbox.yaml to ask.
func Untaken(have, want jetstream.StreamConfig) (subjects []string, fix string) {
	have.Subjects = merge(have, want).Subjects
	for _, s := range want.Subjects {
		if !wildcard.AnyCovers(have.Subjects, s) {
			subjects = append(subjects, s)
		}
	}
	have.Subjects = slices.Concat(have.Subjects, subjects)
	have.Subjects = slices.DeleteFunc(slices.Clone(have.Subjects), func(s string) bool {
		return slices.ContainsFunc(have.Subjects, func(other string) bool { return other != s && wildcard.Covers(other, s) })
	})
	return subjects, inFile(have)
}
