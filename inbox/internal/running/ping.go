package running

import (
	"context"
	"time"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/database/pool"
)

// Ping returns nil if Postgres answers. It uses the pool, or c if the handlers are occupying all of the pool's connections.
// The queues share their pings, so that an idle worker needs only one connection.
func (c *Connection) Ping(ctx context.Context) error {
	_, err, _ := c.pings.Do("", func() (any, error) { return nil, c.ping(ctx) })
	return err
}

func (c *Connection) ping(ctx context.Context) error {
	brief, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	conn, err := pool.Acquire(brief, c.Pool)
	if err == nil {
		defer conn.Release()
		return database.Ping(ctx, conn.Conn())
	}
	if c.Pool.Stat().AcquiredConns() == 0 || !c.mu.TryLock() { // the holder of the lock may be waiting for Postgres too
		return err
	}
	defer c.mu.Unlock()
	if c.needed = time.Now(); c.conn != nil && !c.conn.IsClosed() {
		return database.Ping(ctx, c.conn)
	}
	c.conn, err = connectAs(ctx, c.Pool)
	if database.Code(err) != "" { // Postgres has refused the request, which does not affect the open connections
		return nil
	}
	return err
}
