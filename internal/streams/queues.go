package streams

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
