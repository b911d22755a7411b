package delivery

import (
	"fmt"

	"github.com/jetboxhq/jetbox/internal/wire"
)

// Payload is the payload of a message as the application wrote it.
type Payload struct {
	Body        []byte
	ContentType string
}

// IsLarge reports whether the payload is too large for NATS. A large payload stays in Postgres, and the message carries
// only a reference to it.
func (d *Delivery) IsLarge() bool { return d.Env.ContentType == wire.LargeType }

// Payload returns the message's payload. A large payload is available only while the handler is running.
func (d *Delivery) Payload() Payload {
	if d.Whole != nil {
		return *d.Whole
	}
	return Payload{d.Msg.Data(), d.Env.ContentType}
}

// MaxResult is the maximum size of a result. It equals the outbox's payload limit, because a result can become the
// payload of the next step.
const MaxResult = 900_000

// CheckResult returns an error if result is larger than MaxResult.
func CheckResult(result *string) error {
	if result != nil && len(*result) > MaxResult {
		return fmt.Errorf("the result has %d bytes, which exceeds the limit of %d", len(*result), MaxResult)
	}
	return nil
}
