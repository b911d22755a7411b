package deadletter

// These texts have a special meaning in the errors of jetbox.failed_attempt.
const (
	// NotCalled precedes the error if a circuit breaker has deferred the message without calling its handler.
	NotCalled = "deferred without a call, because an earlier call failed with: "
	// Unfinished is the error of an attempt that was recorded in advance and has not ended.
	Unfinished = "the worker died, or lost Postgres, during this attempt"
	// Uncounted replaces Unfinished if other messages may have been running too. Such an attempt does not count, and is repeated
	// while no other suspect is running.
	Uncounted = Unfinished + ", which does not count because another job may have been the cause"
)
