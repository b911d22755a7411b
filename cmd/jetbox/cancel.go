package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/admin/message"
	"github.com/jetboxhq/jetbox/internal/admin/operator"
)

type cancelCommand struct {
	operatorFlags
	Config string      `placeholder:"FILE" help:"Configuration file with the worker's consumer (JETBOX_CONFIG; default jetbox.yaml, if it exists)."`
	IDs    []uuid.UUID `arg:"" name:"id" help:"The IDs of the messages."`
}

func (c cancelCommand) Run(ctx context.Context, w console) error {
	file, unread := newEnvironment(w.environ).file(c.Config)
	file, unknown := file.For(c.Database)
	if err := found(unread, unknown); err != nil {
		return err
	}
	return c.with(ctx, w, func(conn *pgx.Conn) error {
		var errs []error
		for _, id := range c.IDs {
			err := operator.Cancel(ctx, conn, actor(), id, file.ConsumerName())
			state, wrongState := errors.AsType[*operator.StateError](err)
			switch {
			case wrongState && state.Status.Status == message.Unknown:
				err = fmt.Errorf("no message has the ID %s, or the message is so old that its records have been deleted", id)
			case wrongState:
				err = fmt.Errorf("message %s is %s: only an unfinished message can be cancelled", id, state.Status.Status)
			case errors.Is(err, inbox.ErrForgotten):
				err = fmt.Errorf("message %s is older than the inbox retention, so no worker will run it", id)
			case err == nil:
				err = c.say(w, map[string]string{"cancelled": id.String()}, "cancelled: "+id.String())
			}
			errs = append(errs, err)
		}
		return errors.Join(errs...)
	})
}
