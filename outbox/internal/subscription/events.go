package subscription

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/job/enqueue"
	"github.com/jetboxhq/jetbox/internal/job/uuidv7"
	"github.com/jetboxhq/jetbox/internal/job/wire"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
)

// event is a message that was read from the publisher's stream and is waiting to be imported.
type event struct {
	wire.Envelope
	subject string
	body    []byte
	at      position // the subscription's position after this message

	replayed   bool  // the publisher may have sent this event before
	generation int64 // the publisher's generation; see generationOf
}

func newEvent(m *nats.Msg, meta *nats.MsgMetadata, at position) event {
	place := wire.PlaceID(meta.Stream, meta.Sequence.Stream, meta.Timestamp)
	e := event{Envelope: wire.Decode(m.Header, place), subject: m.Subject, body: m.Data, at: at}
	e.replayed, e.generation = strings.Contains(m.Header.Get(wire.BrokerIDHeader), "#r"), generationOf(m.Header)
	// An ID that is not a UUID is qualified with the stream's name, because two publishers may both use an ID such as
	// "42".
	if id := wire.ID(m.Header, place); id != place && id != e.ID.String() {
		e.ID = wire.NameID(meta.Stream + "/" + id)
	}
	for name, values := range e.Headers {
		if strings.EqualFold(name, "status") || strings.EqualFold(name, "description") { // the outbox rejects headers with these names
			e.Headers["Original-"+name] = values
			delete(e.Headers, name)
		}
	}
	return e
}

func (e *event) row() enqueue.Row {
	payload, _ := deadletter.SplitPayload(e.ContentType, e.body)
	r := enqueue.Row{ID: e.ID, Subject: e.subject, Key: e.Key, Body: e.body, Binary: payload == nil, ContentType: e.ContentType}
	if r.Body == nil {
		r.Body = []byte{}
	}
	if text := deadletter.HeaderText(e.Headers); text != nil {
		r.Headers = []byte(*text)
	}
	return r
}

// originalIDHeader holds the publisher's ID of an event that was given a new ID.
const originalIDHeader = "Original-Message-Id"

const horizonSQL = `SELECT jetbox.inbox_horizon()`

// renameOld gives a new ID to each event whose own ID is too old for the inbox, as when a new subscriber reads months
// of history. The new ID is derived from the old one and contains no timestamp, so duplicates are still recognized.
// There is one exception. If a newer event has already been imported under its original ID, the old event may already
// have been processed, and a new ID could make it run twice. Such an event keeps its ID, and the worker makes it a dead
// letter.
func (im *Importer) renameOld(ctx context.Context, events []event) error {
	newest, horizon := im.at.NewestIDAt, time.Time{}
	for i := range events {
		e := &events[i]
		created, hasTime := uuidv7.Time(e.ID)
		// The horizon is the oldest ID timestamp that the inbox accepts. The inbox's retention is at least a day, so there is
		// no need to query the horizon for a recent event.
		if hasTime && horizon.IsZero() && time.Since(created) > 12*time.Hour {
			if err := im.Conn.QueryRow(ctx, horizonSQL).Scan(&horizon); err != nil {
				return fmt.Errorf("check the inbox's retention: %w", err)
			}
		}
		switch {
		case !hasTime, created.After(time.Now().Add(time.Hour)):
		case created.Before(horizon) && created.After(im.at.NewestIDAt):
			e.Headers[originalIDHeader] = []string{e.ID.String()}
			e.ID = wire.NameID(e.ID.String())
		case created.After(newest):
			newest = created
		}
		e.at.NewestIDAt = newest
	}
	return nil
}

// Duplicates are harmless, because the relay ignores a copy of a waiting message, and the worker finds all other
// duplicates in the inbox. However, a replay can consist of millions of duplicates, and it is much cheaper to filter
// them out during the import.
const (
	insertSQL       = `INSERT INTO jetbox.outbox (` + enqueue.Names + `) SELECT * ` + enqueue.From
	insertUnseenSQL = insertSQL + ` WHERE id NOT IN (SELECT jetbox.ended($1))`
)

// save imports events and moves the position to next, in one transaction.
func (im *Importer) save(ctx context.Context, next position, events []event) error {
	received := len(events)
	if events = slices.DeleteFunc(events, func(e event) bool { return next.excludes(&e) }); len(events) < received {
		im.Log.LogAttrs(ctx, slog.LevelInfo, "ignoring replayed events that were published before the subscription started, before a gap was accepted, or before their subject was added",
			slog.Int("events", received-len(events)), slog.Uint64("sequence", next.Sequence))
	}
	if err := im.renameOld(ctx, events); err != nil {
		return err
	}
	if len(events) > 0 {
		next.NewestIDAt = events[len(events)-1].at.NewestIDAt
	}
	err := im.insert(ctx, next, events)
	if !isRefusal(err) {
		return err
	}
	// Insert the events one at a time, because Postgres does not say which event it has refused.
	for _, e := range events {
		if err = im.insert(ctx, e.at, []event{e}); isRefusal(err) {
			err = im.reject(ctx, e, err)
		}
		if err != nil {
			return err
		}
	}
	return im.insert(ctx, next, nil)
}

// errLarge refuses an event that only refers to its payload. No worker could run it, and it would block its key.
var errLarge = errors.New("its payload is larger than 900,000 bytes, and exists only in the publisher's database")

// isRefusal reports whether err is about the content of a message.
func isRefusal(err error) bool {
	e, ok := errors.AsType[*pgconn.PgError](err)
	// The codes are a check violation, a data exception and an exceeded program limit.
	return errors.Is(err, errLarge) || ok && (e.Code == "23514" || slices.Contains([]string{"22", "54"}, e.Code[:2]))
}

// pinSQL lets the inbox record events whose IDs lie in the future, because their publisher sent them ahead of schedule.
const pinSQL = `SELECT jetbox.pin_ids($1::text[]::uuid[])`

func (im *Importer) insert(ctx context.Context, next position, events []event) error {
	var b pgx.Batch // the statements of a batch run in one implicit transaction
	next.GapAccepted, next.hasGap = false, false
	if len(events) > 0 {
		var columns enqueue.Columns
		var future []string
		sql := insertSQL
		for i := range events {
			if events[i].ContentType == wire.LargeType {
				return errLarge
			}
			columns.AddRow(events[i].row())
			if at, ok := uuidv7.Time(events[i].ID); ok && time.Until(at) > time.Hour {
				future = append(future, events[i].ID.String())
			}
			if events[i].replayed {
				sql = insertUnseenSQL
			}
		}
		if len(future) > 0 {
			b.Queue(pinSQL, future)
		}
		b.Queue(sql, columns.Args()...)
	}
	im.queueMove(&b, next) // last, so that a blocked INSERT does not keep the problem from being recorded in the same row
	if err := im.Conn.SendBatch(ctx, &b).Close(); err != nil {
		return fmt.Errorf("import events: %w", explain(err))
	}
	im.at = next
	im.Metrics.Imported.Add(float64(len(events)))
	im.noteProgress(ctx, next)
	return nil
}

// reject turns an event that violates a constraint of the outbox into a dead letter.
func (im *Importer) reject(ctx context.Context, e event, refusal error) error {
	reason := "the outbox refuses this event of stream " + im.Stream
	if pg, ok := errors.AsType[*pgconn.PgError](refusal); ok && pg.ConstraintName != "" {
		reason += ", because it violates the constraint " + pg.ConstraintName
	} else if errors.Is(refusal, errLarge) {
		reason += ", because " + errLarge.Error()
	} else {
		// The error's text is not stored, because it may quote the event.
		reason += ", because its subject, key or headers are not valid text"
	}
	e.at.GapAccepted, e.at.hasGap = false, false
	err := pgx.BeginFunc(ctx, im.Conn, func(tx pgx.Tx) error {
		var b pgx.Batch
		im.queueMove(&b, e.at)
		if err := tx.SendBatch(ctx, &b).Close(); err != nil {
			return explain(err)
		}
		return deadletter.Insert(ctx, tx, deadletter.Letter{
			MessageID: e.ID, Consumer: deadletter.Relay, Subject: e.subject, Key: e.Key, Headers: e.Headers, Payload: e.body,
			ContentType: e.ContentType, Reason: reason, Stream: im.Stream, StreamSeq: e.at.Sequence,
		})
	})
	if err != nil {
		return fmt.Errorf("reject an event: %w", err)
	}
	im.at = e.at
	im.Metrics.Rejected.Inc()
	im.noteProgress(ctx, im.at)
	im.Log.LogAttrs(ctx, slog.LevelError, "an event became a dead letter", slog.String("message_id", e.ID.String()), slog.String("reason", reason))
	return nil
}
