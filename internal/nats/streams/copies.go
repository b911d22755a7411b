package streams

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/database"
)

// A copy of a database, such as a restored dump, has the same installation ID as the original, so it would use the same
// streams and consumers. That is correct if it replaces the original. If the original is still running, each would
// process the other's messages. The copy cannot tell the two cases apart by itself, so its daemons ask over NATS
// whether the original still has a leader. Once the original has replied, the database remembers that it is a copy, and uses the
// original's streams and consumers only after an operator has run TakeOverCommand.

// copiesAsk returns the subject on which a copy of a database asks whether the original still has a leader. A relay's
// permissions allow it to subscribe there. The argument cluster identifies the original's cluster, as jetbox.lineage does. It
// is needed because databases created from one template share an installation ID without being copies of each other.
func (o Owner) copiesAsk(cluster string) string {
	return "_INBOX_relay.copies." + o.Installation + "." + cluster
}

// AnswerCopies replies to requests from copies of this database until nc is closed, which tells them that the original's relay
// is running. The argument cluster identifies this database's cluster.
func (o Owner) AnswerCopies(nc *nats.Conn, cluster string) error {
	if o.Installation == "" || cluster == "" {
		return nil
	}
	// Sending the reply fails only if the connection is lost.
	_, err := nc.Subscribe(o.copiesAsk(cluster), func(ask *nats.Msg) { _ = ask.Respond([]byte(o.Place)) })
	return err
}

// TakeOverCommand lets a copy of a database use the streams of its original.
const TakeOverCommand = "jetbox stream take-over"

// Copy is what a database knows about its original.
type Copy struct {
	Original string // the original's cluster and database, or "" if this database is not known to be a copy
	Answers  bool   // the original's relay is running
	Unused   bool   // no relay has been the leader in this database since it was copied
}

const (
	copySQL         = `SELECT jetbox.copied_from(), jetbox.original()`
	noteOriginalSQL = `SELECT jetbox.note_original($1)`
)

// ReadCopy finds out whether the database db is a copy, and records that fact in db if the original's relay replies over nc.
func (o Owner) ReadCopy(ctx context.Context, db database.DB, nc *nats.Conn) (c Copy, err error) {
	var cluster string
	if err := db.QueryRow(ctx, copySQL).Scan(&cluster, &c.Original); err != nil {
		return c, fmt.Errorf("check whether the database is a copy: %w", err)
	}
	if c.Unused = cluster != ""; !c.Unused || o.Installation == "" {
		return c, nil
	}
	answer, err := nc.Request(o.copiesAsk(cluster), nil, 2*time.Second)
	if err != nil || string(answer.Data) == o.Place { // an error means that no relay has replied
		return c, nil
	}
	c.Original, c.Answers = string(answer.Data), true
	return c, database.Transact(ctx, db, func(tx pgx.Tx) error {
		return database.Exec(ctx, tx, "record that the database is a copy", noteOriginalSQL, c.Original)
	})
}

// IsOriginals reports whether a stream or consumer with the given metadata may belong to the original.
func (c Copy) IsOriginals(metadata map[string]string) bool {
	return c.Original != "" && (metadata[madeAt] == c.Original || metadata[madeAt] == "" && c.Unused)
}

// Err returns the error for a copy that is connected to the NATS of its original.
func (c Copy) Err() error {
	name, _, _ := strings.Cut(c.Original, "@")
	return fmt.Errorf("this database is a copy of database %s, and must not use the same NATS: give the copy a NATS server of its own. "+
		"If the copy replaces the original, stop the original's daemons, and then run: %s", name, TakeOverCommand)
}
