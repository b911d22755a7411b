// Package cause records in a context which message is being handled, so that the messages that a handler enqueues can refer to
// the message that caused them.
package cause

import (
	"context"

	"github.com/google/uuid"
)

type key struct{}

// With returns a context for handling the message id.
func With(ctx context.Context, id uuid.UUID) context.Context {
	return context.WithValue(ctx, key{}, id)
}

// Of returns the ID of the message that is being handled in ctx, or uuid.Nil.
func Of(ctx context.Context) uuid.UUID {
	id, _ := ctx.Value(key{}).(uuid.UUID)
	return id
}
