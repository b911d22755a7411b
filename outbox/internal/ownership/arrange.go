// Package ownership decides which stream each subject belongs to, and moves a subject's messages when it is assigned to
// another stream.
package ownership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/nats/streamplan"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/outbox/internal/declared"
)

// In NATS, a subject can belong to only one stream. When jetbox.yaml assigns a subject to another stream, the relay
// moves it in three steps:
//
// 1. Arrange removes the subject from the old stream and adds it to the new one. NATS leaves the subject's messages in
// the old stream, where no worker receives them any more.
// 2. Fetch copies these messages to the new stream in order, and deletes each from the old stream once the new one has
// acknowledged it. It then records the move in the new stream's ledger, so that the relay can detect a loss of
// the moved messages.
// 3. The new stream's pipeline then publishes newer messages, so the messages of a key stay in order.
//
// If Fetch fails, newer messages do not wait for it. A periodic task restarts the pipeline, which calls Fetch again.
//
// A relay that dies in step 2 leaves some messages in both streams. The next relay copies them again with the same IDs,
// so NATS or the inbox discards the duplicates.
//
// A stream that jetbox created and that was removed from jetbox.yaml loses its subjects in the same way. RemovePast
// deletes it once it is empty.

// Owner assigns each declared stream its subjects, and moves the messages of these subjects out of other streams.
type Owner struct {
	NC      *nats.Conn
	JS      jetstream.JetStream
	Streams []*declared.Stream
	// OwnBroker indicates that each relay has its own server, on which the streams may not exist.
	OwnBroker bool
	Log       *slog.Logger
	// Busy is called with the reason why publishing to a stream is temporarily suspended.
	Busy func(stream string, why error)

	past []string // streams that exist and are in the ledger, but were removed from jetbox.yaml
}

// Arrange assigns all streams the subjects that jetbox.yaml declares. Other problems with a stream are reported by its
// pipeline. Arrange returns a configuration error only if the relay has never connected successfully.
func (o *Owner) Arrange(ctx context.Context, conn *pgx.Conn, connected bool) error {
	want := make([]jetstream.StreamConfig, len(o.Streams))
	for i, s := range o.Streams {
		want[i] = s.Config
	}
	want, err := streamplan.Mark(ctx, conn, want)
	if err != nil {
		return err
	}
	for i, s := range o.Streams {
		s.Config = want[i]
	}
	past, err := streamplan.FindUndeclared(ctx, conn, o.JS, want, o.Log)
	if err != nil {
		return err
	}
	for _, info := range past.List {
		if past.Owner.Other(info.Config.Metadata) != "" { // another database has reused the name of one of our former streams
			continue
		}
		o.past = append(o.past, info.Config.Name)
		if err := NoteKind(ctx, conn, info.Config); err != nil {
			return err
		}
	}
	others, err := past.Overlapping(want)
	if err != nil {
		return err
	}
	for _, cfg := range others {
		if err := streams.KeepSubjects(ctx, o.JS, cfg, nil); err != nil {
			return fmt.Errorf("release the subjects of a stream that was removed from jetbox.yaml: %w", err)
		}
		o.Log.LogAttrs(ctx, slog.LevelInfo, "this stream was removed from jetbox.yaml, so its messages are moving to the streams "+
			"that now have their subjects",
			slog.String("stream", cfg.Name))
	}
	if err := o.standIn(ctx, conn, want); err != nil {
		return err
	}
	if err := o.recall(ctx, conn, want); err != nil {
		return err
	}
	err = streams.Ensure(ctx, o.JS, want, false)
	// Record the subjects even after an error, because some streams may already have changed.
	if err := o.noteKnown(ctx, conn, want); err != nil {
		return err
	}
	if errors.Is(err, streams.ErrConfig) && (past.Unavailable != nil || len(others) > 0) {
		// The conflict may be temporary: an unresponsive stream may still have the subjects, or a relay with an older
		// jetbox.yaml may have just reassigned them.
		moving := errors.New("subjects were just removed from another stream")
		return fmt.Errorf("set up the streams: %s; will retry: %w", err.Error(), cmp.Or(past.Unavailable, moving)) // err is not wrapped, so that it is not treated as fatal
	}
	if errors.Is(err, streams.ErrConfig) && !connected || !o.NC.IsConnected() {
		return fmt.Errorf("set up the streams: %w", err)
	}
	return o.noteServer(ctx, conn)
}

const forgetStreamSQL = `WITH kept AS (DELETE FROM jetbox.kept_message WHERE stream = $1) DELETE FROM jetbox.former_stream WHERE name = $1`

// RemovePast deletes the undeclared streams that jetbox created, once they are empty.
func (o *Owner) RemovePast(ctx context.Context, db database.DB) error {
	for _, name := range o.past {
		info, err := streams.Info(ctx, o.JS, name)
		switch {
		case errors.Is(err, jetstream.ErrStreamNotFound):
			continue
		case err != nil:
			return err
		case info.Config.Metadata[streams.MadeBy] == "" || info.State.Msgs > 0 || !streams.HasNoSubjects(info.Config):
			continue
		}
		// The stream's messages have been moved to other streams. Delete the stream's records, so that the relay does not look
		// for these messages in the inboxes and report them as lost.
		if err := database.Exec(ctx, db, "delete the records of stream "+name, forgetStreamSQL, name); err != nil {
			return err
		}
		if err := o.JS.DeleteStream(ctx, name); err != nil {
			return fmt.Errorf("delete stream %s, which is empty and no longer in jetbox.yaml: %w", name, err)
		}
		o.Log.LogAttrs(ctx, slog.LevelInfo, "deleted a stream that was empty and no longer in jetbox.yaml", slog.String("stream", name))
	}
	return nil
}
