package config

import (
	"cmp"
	"slices"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/streams"
)

// Queue is an entry of worker.queues. Omitted settings are inherited from the worker.
type Queue struct {
	Calls       Count `yaml:"calls"`
	Concurrency Count `yaml:"concurrency"`
	Batch       Count `yaml:"batch"`
}

// QueueName returns the queue that h runs in.
func (h Handler) QueueName() string { return cmp.Or(h.Queue, streams.DefaultQueue) }

// QueueNames returns the queues that have handlers, beginning with the default queue. If no handlers are configured, it
// returns only the default queue, which runs the built-in handlers.
func (f File) QueueNames() (names []string) {
	usesDefault := len(f.Worker.Handlers) == 0
	for _, h := range f.Worker.Handlers {
		if h.QueueName() == streams.DefaultQueue {
			usesDefault = true
		} else if !slices.Contains(names, h.Queue) {
			names = append(names, h.Queue)
		}
	}
	if usesDefault {
		names = slices.Insert(names, 0, streams.DefaultQueue)
	}
	return names
}

// checkQueues reports an error if named queues are used on a stream that is not a work queue. Package inbox validates the
// rest of the queue configuration.
func (f File) checkQueues(m *mistakes) {
	declared := f.StreamConfigs()
	i := slices.IndexFunc(declared, func(s jetstream.StreamConfig) bool { return f.Worker.Stream == "" || s.Name == f.Worker.Stream })
	if i < 0 || declared[i].Retention == jetstream.WorkQueuePolicy {
		return
	}
	for _, h := range f.Worker.Handlers {
		m.of(h.at, "handler for "+h.Subject)(h.QueueName() != streams.DefaultQueue,
			"named queues need a stream with retention workqueue, but stream %s has a different retention policy: remove the handler's queue setting", declared[i].Name)
	}
}
