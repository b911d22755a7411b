package config

import (
	"cmp"
	"slices"

	"github.com/jetboxhq/jetbox/internal/nats/streams"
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
