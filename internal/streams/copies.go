package streams

import (
	"strings"
	"time"

	"github.com/nats-io/nats.go"
)

// A copy of a database, such as a restored dump, has the same installation ID as the original, so it would use the same
// streams and consumers. That is correct if it replaces the original. If the original is still running, each would
// process the other's messages. The copy cannot tell the two cases apart by itself, so its daemons ask over NATS
// whether the original still has a leader.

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

// Original asks whether this database is a copy of a database in cluster whose relay is still running. If so, it returns the
// name of that database, and otherwise "".
func (o Owner) Original(nc *nats.Conn, cluster string) string {
	if o.Installation == "" || cluster == "" {
		return ""
	}
	answer, err := nc.Request(o.copiesAsk(cluster), nil, 2*time.Second)
	if err != nil || string(answer.Data) == o.Place {
		return ""
	}
	name, _, _ := strings.Cut(string(answer.Data), "@")
	return "database " + name
}
