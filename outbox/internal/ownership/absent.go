package ownership

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/nats/natsconn"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
)

// standIn creates in-memory substitutes for streams that are missing after a NATS restart. The server may have been
// started with the wrong encryption key, in which case the streams' files still exist, and recreating the streams on
// disk would delete them. If the server is known to be a different one, standIn does nothing, and the streams are later
// created as declared. It also does nothing for an embedded server, or for a NATS cluster, which restores streams by
// itself.
func (o *Owner) standIn(ctx context.Context, db database.DB, want []jetstream.StreamConfig) error {
	if o.OwnBroker || o.NC.ConnectedClusterName() != "" {
		return nil
	}
	var last lastSeen
	if err := db.QueryRow(ctx, lastSeenSQL).Scan(&last.id, &last.name, &last.address, &last.restored); err != nil {
		return fmt.Errorf("look up the server that last hosted the streams: %w", err)
	}
	now := o.server()
	if last.id == "" || last.id == now.id {
		return nil
	}
	for _, s := range want {
		if streams.PublishedTo(s) == 0 || s.Storage == jetstream.MemoryStorage {
			continue
		}
		_, err := o.JS.Stream(ctx, s.Name)
		if err == nil {
			continue
		}
		if !errors.Is(err, jetstream.ErrStreamNotFound) {
			return fmt.Errorf("stream %s: %w", s.Name, err)
		}
		if change := last.changeTo(now); change != "" {
			o.Log.LogAttrs(ctx, slog.LevelWarn, "creating a missing stream as declared, because "+change, slog.String("stream", s.Name))
			continue
		}
		err = streams.StandIn(ctx, o.JS, s)
		if streams.Overlaps(err) {
			// NATS loaded the other stream, so the encryption key is correct and no stand-in is needed. The server's
			// data predates the move of the subjects to this stream.
			o.Log.LogAttrs(ctx, slog.LevelWarn, "creating a missing stream as declared, because another stream has some "+
				"of its subjects. NATS was probably restored from an older backup", slog.String("stream", s.Name))
			continue
		}
		if err != nil {
			return err
		}
		o.Log.LogAttrs(ctx, slog.LevelError, "a stream is missing after a NATS restart, so the relay created a temporary in-memory replacement. "+
			"If NATS has the wrong encryption key, restart it with the right one: the stream's files are still there. "+
			"If the server is new or has lost its disk, run: "+streams.RecreateCommand,
			slog.String("stream", s.Name), slog.Duration("on_disk_after", streams.StandInFor))
	}
	return nil
}

// server identifies a NATS server. An empty field is unknown.
type server struct {
	id      string // the server's ID, which changes at each start
	name    string // the server's name, if one is configured
	address string
}

func (o *Owner) server() server {
	s := server{id: o.NC.ConnectedServerId(), name: o.NC.ConnectedServerName()}
	if s.name == s.id { // a server without a configured name reports its ID as its name
		s.name = ""
	}
	if url := o.NC.ConnectedUrl(); url != "" {
		s.address = natsconn.Redact(url)
	}
	return s
}

// lastSeen is the server on which the relay last saw all of its streams.
type lastSeen struct {
	server
	restored bool // the database has been restored or promoted since the relay saw this server
}

const lastSeenSQL = `
SELECT coalesce(l.nats_server, ''), coalesce(i.server_name, ''), coalesce(i.address, ''),
	coalesce(i.lineage <> jetbox.lineage() OR i.table_oid <> 'jetbox.nats_identity'::regclass::oid, false)
FROM jetbox.relay_lease l LEFT JOIN jetbox.nats_identity i ON i.server_id = l.nats_server`

// changeTo describes what has changed since l was recorded, such as the server's name or address, to explain why the
// current server lacks the streams. It returns "" if this may be the same server after a restart. Configured names take
// precedence over addresses, because one server can have several addresses.
func (l lastSeen) changeTo(now server) string {
	switch named := l.name != "" && now.name != ""; {
	case l.restored:
		return "the database was restored or promoted"
	case named && l.name != now.name:
		return "the name of the NATS server changed from " + l.name + " to " + now.name
	case !named && l.address != "" && now.address != "" && l.address != now.address:
		return "the address of the NATS server changed from " + l.address + " to " + now.address
	}
	return ""
}

const noteServerSQL = `
WITH lease AS (UPDATE jetbox.relay_lease SET nats_server = $1 WHERE nats_server IS DISTINCT FROM $1)
INSERT INTO jetbox.nats_identity (server_id, server_name, address, lineage, table_oid)
VALUES ($1, nullif($2, ''), nullif($3, ''), jetbox.lineage(), 'jetbox.nats_identity'::regclass::oid)
ON CONFLICT (only_one) DO UPDATE SET server_id = excluded.server_id, server_name = excluded.server_name, address = excluded.address,
	lineage = excluded.lineage, table_oid = excluded.table_oid`

// noteServer records which server has the streams. An embedded server is not recorded: it stops with its relay, and the
// next server is not expected to have its streams.
func (o *Owner) noteServer(ctx context.Context, db database.DB) error {
	var s server
	if !o.OwnBroker {
		s = o.server()
	}
	return database.Exec(ctx, db, "record the server that hosts the streams", noteServerSQL, s.id, s.name, s.address)
}
