package main

import (
	"context"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/admin/operator"
)

type streamCommand struct {
	Recreate recreateStreamsCommand `cmd:"" help:"Confirm that NATS has lost its files. The temporary in-memory streams are then deleted, and the relay recreates them on disk and republishes their jobs." example:"jetbox stream recreate"`
	TakeOver takeOverStreamsCommand `cmd:"" help:"Confirm that this database replaces the one that it was copied from. Its daemons then use the original's streams in NATS. Stop the original's daemons first." example:"jetbox stream take-over"`
}

type recreateStreamsCommand struct {
	operatorFlags
	natsFlags
	Config string `placeholder:"FILE" help:"Configuration file with the streams (JETBOX_CONFIG; default jetbox.yaml, if it exists)."`
}

// recreated is the output of "jetbox stream recreate --json". Its format is stable.
type recreated struct {
	Streams []string `json:"streams"`
}

func (c recreateStreamsCommand) Run(ctx context.Context, w console) error {
	place, err := consumerFlags{natsFlags: c.natsFlags, Config: c.Config}.place(w, c.upDatabaseFlags)
	if err != nil {
		return err
	}
	return c.with(ctx, w, func(conn *pgx.Conn) error {
		nc, js, err := place.open(ctx, conn)
		if err != nil {
			return err
		}
		defer nc.Close()
		names, err := operator.RecreateStreams(ctx, conn, js, actor(), place.declared)
		if err != nil {
			return err
		}
		if len(names) == 0 {
			return c.say(w, recreated{[]string{}}, "nothing to do: no stream is missing or temporarily kept in memory")
		}
		return c.say(w, recreated{names}, "the relay will create "+strings.Join(names, ", ")+" as declared, and republish unfinished jobs")
	})
}

type takeOverStreamsCommand struct{ operatorFlags }

// takenOver is the output of "jetbox stream take-over --json". Its format is stable.
type takenOver struct {
	WasCopy bool `json:"was_copy"`
}

func (c takeOverStreamsCommand) Run(ctx context.Context, w console) error {
	return c.with(ctx, w, func(conn *pgx.Conn) error {
		wasCopy, err := operator.TakeOverStreams(ctx, conn, actor())
		if err != nil {
			return err
		}
		if !wasCopy {
			return c.say(w, takenOver{}, "nothing to do: this database is not known to be a copy")
		}
		return c.say(w, takenOver{true}, "the daemons of this database will take over the streams. If the original's relay is still running, stop it and run this command again")
	})
}
