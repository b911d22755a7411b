package deadletter

// NotCalled precedes the error in jetbox.failed_attempt if a circuit breaker has deferred the message without calling its handler.
const NotCalled = "deferred without a call, because an earlier call failed with: "
