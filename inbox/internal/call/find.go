package call

import (
	"context"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5/pgconn"
)

type key struct{}

// Of returns the call that ctx belongs to, or nil.
func Of(ctx context.Context) *Call {
	c, _ := ctx.Value(key{}).(*Call)
	return c
}

// onConn is the key in a connection's CustomData under which its current call is stored.
const onConn = "jetbox.call"

// On returns the call that uses a connection, or nil.
func On(conn *pgconn.PgConn) *Call {
	c, _ := conn.CustomData()[onConn].(*Call)
	return c
}

// Token calls sign to create a token for the call's message. It returns "" if c is nil or if the call has several
// messages.
func (c *Call) Token(sign func(key []byte, consumer string, id uuid.UUID) string) string {
	if c == nil || len(c.Messages) != 1 || c.of.Key == nil {
		return ""
	}
	return sign(c.of.Key, c.Messages[0].Meta.Consumer, c.Messages[0].Env.ID)
}
