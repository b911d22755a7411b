package streams

import (
	"strings"

	"github.com/nats-io/nats.go/jetstream"
)

const (
	// DefaultQueue is the name of the queue for handlers that are not assigned to another one.
	DefaultQueue = "default"
	// QueueOfKey is the metadata key that marks the consumer of a named queue. Its value is the consumer of the default queue.
	QueueOfKey = "jetbox-queue-of"
)

// QueueConsumer returns the name of a queue's consumer. consumer is the worker's consumer, which the default queue uses.
func QueueConsumer(consumer, queue string) string {
	if queue == DefaultQueue {
		return consumer
	}
	return consumer + "-" + queue
}

// QueueOf returns the name of the queue that a consumer implements.
func QueueOf(c *jetstream.ConsumerInfo) string {
	if defaultConsumer := c.Config.Metadata[QueueOfKey]; defaultConsumer != "" {
		return strings.TrimPrefix(c.Name, defaultConsumer+"-")
	}
	return DefaultQueue
}
