package broker

import (
	"context"
	"time"

	"github.com/jetboxhq/jetbox/internal/nats/natsconn"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// WatchServer calls stepAside if the server goes silent before ctx is done. It then tries to reach another server of the cluster, so
// that the messages in flight can still be returned or acknowledged. Otherwise NATS redelivers them after AckWait.
func (c *Connection) WatchServer(ctx context.Context, stepAside func(error)) {
	err := natsconn.Watch(ctx, c.conn)
	if err == nil {
		return
	}
	stepAside(err)
	if c.conn.Opts.AllowReconnect && c.conn.ForceReconnect() == nil {
		_ = wait.Until(context.WithoutCancel(ctx), time.Second, func() (bool, error) { return c.conn.IsConnected(), nil }) // the client keeps trying
	}
}
