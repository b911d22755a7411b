package streams

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/job/wildcard"
)

// A subscriber's work queue carries imported events under their original subjects, such as orders.changed. On a shared NATS it
// cannot listen on these subjects, because the publisher's stream does. So the relay publishes the events under an alias, and a
// subject transform of the work queue removes the alias's prefix before the message is stored.

func aliasPrefix(stream string) string { return "jetbox.imported." + stream + "." }

// Importing returns c with an alias added for each of the given subjects that the stream does not already carry.
func Importing(c jetstream.StreamConfig, subjects []string) jetstream.StreamConfig {
	prefix := aliasPrefix(c.Name)
	for _, s := range subjects {
		if wildcard.AnyCovers(Carried(c), s) {
			continue
		}
		// Aliases that the new one covers are removed, because NATS rejects overlapping subjects.
		narrower := func(have string) bool { return wildcard.Covers(prefix+s, have) }
		c.Subjects = append(slices.DeleteFunc(slices.Clone(c.Subjects), narrower), prefix+s)
		c.SubjectTransform = &jetstream.SubjectTransformConfig{Source: prefix + ">", Destination: ">"}
	}
	return c
}

// Carried returns the subjects under which a stream stores messages: its subjects, with aliases replaced by the originals.
func Carried(c jetstream.StreamConfig) []string {
	subjects := make([]string, len(c.Subjects))
	for i, s := range c.Subjects {
		subjects[i] = strings.TrimPrefix(s, aliasPrefix(c.Name))
	}
	return subjects
}

// Address returns the subject to publish to so that c stores a message under subject. It returns "" if c does not carry the subject.
func Address(c jetstream.StreamConfig, subject string) string {
	if wildcard.AnyCovers(c.Subjects, subject) {
		return subject
	}
	if alias := aliasPrefix(c.Name) + subject; wildcard.AnyCovers(c.Subjects, alias) {
		return alias
	}
	return ""
}

// SubscriberKey is the metadata key that marks the temporary consumer of a subscription.
const SubscriberKey = "jetbox-subscription"

func transform(c jetstream.StreamConfig) string {
	if c.SubjectTransform == nil {
		return "none"
	}
	return c.SubjectTransform.Source + " to " + c.SubjectTransform.Destination
}

func transformFlags(c jetstream.StreamConfig) string {
	if c.SubjectTransform == nil {
		return "--no-transform"
	}
	return "--transform-source='" + c.SubjectTransform.Source + "' --transform-destination='" + c.SubjectTransform.Destination + "'"
}

// Readers reports whether a subscription is reading the stream, and lists the stream's other consumers.
func Readers(ctx context.Context, js jetstream.JetStream, name string) (subscribed bool, others []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	stream, err := js.Stream(ctx, name)
	if err != nil || stream.CachedInfo().State.Consumers == 0 {
		return false, nil, err
	}
	list := stream.ListConsumers(ctx)
	for c := range list.Info() {
		if c.Config.Metadata[SubscriberKey] != "" {
			subscribed = true
		} else {
			others = append(others, c.Name)
		}
	}
	return subscribed, others, list.Err()
}
