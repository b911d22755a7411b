package streams

import "regexp"

// FullError means that a stream has rejected a message because it has reached max_msgs or max_bytes.
type FullError struct {
	Stream string
	Err    error // the error from NATS
}

func (e *FullError) Error() string { return e.Err.Error() }

func (e *FullError) Unwrap() error { return e.Err }

// NATS uses one error code for all failures to store a message, so only its text identifies the limit.
var limitReached = regexp.MustCompile(`maximum (messages|bytes) exceeded`)

// SaysFull reports whether text includes the error from NATS for a stream that has reached max_msgs or max_bytes.
func SaysFull(text string) bool { return limitReached.MatchString(text) }
