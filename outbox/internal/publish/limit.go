package publish

import (
	"errors"
	"time"

	"github.com/nats-io/nats.go"
)

// ErrLimitRaised means that the server's max_payload has increased since this connection was made, so the relay must
// reconnect.
var ErrLimitRaised = errors.New("max_payload of the NATS server was increased")

// askLimitAfter is how long the server's max_payload is cached. It is short, because an oversized message may be resent
// right after the limit was raised.
const askLimitAfter = 100 * time.Millisecond

// checkLimit returns ErrLimitRaised if m exceeds this connection's limit and the server's limit has been raised. A
// server announces its max_payload only when a client connects, not after a reload, so checkLimit opens a new
// connection.
func (p *Publisher) checkLimit(m *nats.Msg) error {
	if int64(m.Size()) <= p.cfg.MaxPayload || time.Since(p.limitAsked) < askLimitAfter {
		return nil
	}
	nc, err := p.cfg.Dial()
	if err != nil {
		// The new connection failed, so skip the check. Either the server has reached its connection limit, or the current
		// connection is about to fail too.
		return nil
	}
	defer nc.Close()
	p.limitAsked = time.Now()
	if nc.MaxPayload() > p.cfg.MaxPayload {
		return ErrLimitRaised
	}
	return nil
}
