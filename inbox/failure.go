package inbox

import (
	"time"

	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
)

// Package internal/verdict decides how these errors affect a message and its retry delay.

// Permanent marks err as a failure that retrying cannot fix, so the message becomes a dead letter immediately. err may
// be nil.
func Permanent(err error) error { return verdict.Permanent(err) }

// RetryAfter returns an error that schedules the next attempt after d instead of the worker's usual retry delay. The
// failure still counts as an attempt. err may be nil.
func RetryAfter(d time.Duration, err error) error { return verdict.RetryAfter(d, err) }

// Busy reports that the service that the handler calls is overloaded, for example an endpoint that responds with 429.
// This does not count as a failed attempt: the message is retried after at least d, as often as necessary, and the
// handler's other messages wait in the meantime. If the message has a key, only the messages with that key wait. If d is zero,
// the delay starts at one second, and doubles with each further busy reply, up to 15 seconds. err may be nil.
func Busy(d time.Duration, err error) error { return verdict.Busy(d, err) }

// Snooze returns an error that makes the worker call the handler again for this job after d, for example to check on something that is not
// ready yet. It uses no attempt, does not start the Limits.GiveUpAfter period, and holds back only later jobs with the same ordered key.
// As with any error, the handler's changes in the worker's transaction are rolled back. A snooze lasts at least one second.
func Snooze(d time.Duration) error { return verdict.Snooze(max(d, time.Second)) }

// ErrForgotten means that the inbox has no partition for the message's date, and so cannot tell whether the message
// is a duplicate. Workers reject such messages.
var ErrForgotten = verdict.ErrForgotten

// ErrConsumer means that an existing durable consumer is unsuitable for the worker, or that NATS refuses to create it.
var ErrConsumer = streams.ErrConsumer
