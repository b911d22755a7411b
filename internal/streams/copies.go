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

// copiesAsk returns the subject on which copies send that request. A relay's permissions allow it to subscribe there.
// cluster identifies the original's cluster as jetbox.lineage does. It is needed because databases created from one
// template share an installation ID without being copies of each other.
func (o Owner) copiesAsk(cluster string) string {
	return "_INBOX_relay.copies." + o.Installation + "." + cluster
}

// AnswerCopies replies to copies of this database, which is in cluster, that its relay is running. It does so until nc
// is closed.
func (o Owner) AnswerCopies(nc *nats.Conn, cluster string) error {
	if o.Installation == "" || cluster == "" {
		return nil
	}
	_, err := nc.Subscribe(o.copiesAsk(cluster), func(ask *nats.Msg) { _ = ask.Respond([]byte(o.Place)) }) // this fails only if the connection is lost
	return err
}

// Original returns the name of the database in cluster that this one is a copy of, if its relay replies. Otherwise it
// returns "".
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
