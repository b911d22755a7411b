package inbox

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/google/uuid"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/job/wildcard"
	"github.com/jetboxhq/jetbox/internal/job/wire"
)

// Listen returns a copy of h that gets a job for each event that matches one of the patterns. See jetbox.Publish. The jobs have the subject
// of h, which must not contain wildcards.
//
// A handler listens from its worker's first start, and also while the worker is stopped. It stops listening once it has been deployed
// without the listener, and no running process has the listener any more.
//
// A worker refuses to start with a new listener while its program has another listener for the same events that this worker lacks,
// because a renamed handler would run twice for each event. docs/publish.md explains how to rename one.
func (h Handler) Listen(patterns ...string) Handler {
	h.events = slices.Concat(h.events, patterns)
	return h
}

// ListenAs is like [Handler.Listen] for a handler that was created with the subject of an event, so that the compiler has checked the type
// of its payload. The copy listens to that event, and its jobs have the given subject:
//
//	inbox.OnTx(OrderPlaced, index).ListenAs("jobs.search")
func (h Handler) ListenAs(subject string) Handler {
	h = h.Listen(h.spec.Subject)
	h.spec.Subject = subject
	return h
}

// Events returns the patterns of the events that h listens to.
func (h Handler) Events() []string { return slices.Clone(h.events) }

// Event returns the subject and the ID of the event that created this job. Both are zero if the job was enqueued directly.
func (m Message[T]) Event() (subject string, id uuid.UUID) {
	id, err := uuid.Parse(nats.Header(m.Headers).Get(wire.EventIDHeader))
	if err != nil {
		return "", uuid.Nil
	}
	return nats.Header(m.Headers).Get(wire.EventSubjectHeader), id
}

// checkListeners reports listeners for which no job could be enqueued, and patterns that no event could match.
func checkListeners(handlers []Handler) error {
	var errs []error
	for _, h := range handlers {
		if err := wire.CheckSubject(h.Subject()); err != nil && len(h.events) > 0 {
			errs = append(errs, fmt.Errorf("handler for %s: a handler that listens needs a single subject for its jobs, such as jobs.search: %w", h.Subject(), err))
		}
		for _, pattern := range h.events {
			if !wildcard.IsPattern(pattern) || wire.CheckSubject(strings.NewReplacer("*", "x", ">", "x").Replace(pattern)) != nil {
				errs = append(errs, fmt.Errorf("handler for %s: cannot listen to %q: use a subject such as orders.placed, or a pattern such as orders.>", h.Subject(), pattern))
			}
		}
	}
	return errors.Join(errs...)
}
