package inbox

import (
	"context"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/inbox/internal/broker"
)

// ErrConsumer reports a durable consumer that exists and is not fit for the worker, or that the broker refuses to make.
var ErrConsumer = broker.ErrConsumer

// CheckConsumer reports why a worker would refuse the consumer that exists, as an error that wraps ErrConsumer. One
// that does not exist is fine: the worker makes it.
//
// Deprecated: this exists for the command "jetbox doctor". It keeps working, but new programs should use the command.
func CheckConsumer(ctx context.Context, js jetstream.JetStream, stream, consumer string) (*jetstream.ConsumerInfo, error) {
	return broker.Check(ctx, js, stream, consumer)
}
