package holdups

import (
	"errors"
	"time"

	"github.com/nats-io/nats.go"
)

var errStillDialing = errors.New("connect to NATS: timed out")

// connection is the Watcher's connection to NATS. It dials in the background, because a dial to a frozen server takes
// longer than a dashboard page can wait.
type connection struct {
	dial    func() (*nats.Conn, error)
	nc      *nats.Conn
	pending chan dialed // nil unless a dial is in flight
}

type dialed struct {
	nc  *nats.Conn
	err error
}

// get returns the open connection, or dials. A dial that takes too long continues, and a later call returns its result.
func (c *connection) get() (*nats.Conn, error) {
	if c.nc != nil && !c.nc.IsClosed() {
		return c.nc, nil
	}
	if c.pending == nil {
		c.pending = make(chan dialed, 1)
		go func(result chan<- dialed) {
			nc, err := c.dial()
			result <- dialed{nc, err}
		}(c.pending)
	}
	select {
	case d := <-c.pending:
		c.nc, c.pending = d.nc, nil
		return d.nc, d.err
	case <-time.After(patience):
		return nil, errStillDialing
	}
}

// close waits for a dial in flight, and closes the connection.
func (c *connection) close() {
	if c.pending != nil {
		c.nc = (<-c.pending).nc
	}
	c.nc.Close() // Close is safe to call on a nil connection
}
