package streams

import (
	"fmt"
	"hash/fnv"
	"maps"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// Owner identifies the database whose daemons created a stream or consumer. It is stored in the metadata, so that the
// daemons of other databases do not use them.
type Owner struct {
	// Installation is the ID of the schema jetbox. A promoted standby and a restored dump have the same ID as the
	// original.
	Installation string
	// Place is the database's name and cluster. It stays the same if the database is recreated or all of its tables are
	// emptied. It is empty if Postgres does not reveal the cluster's identifier.
	Place string
}

const (
	madeFor = "jetbox-database" // the metadata key for the installation ID
	madeAt  = "jetbox-place"
)

// Mark returns a copy of metadata with the owner added.
func (o Owner) Mark(metadata map[string]string) map[string]string {
	marked := map[string]string{}
	maps.Copy(marked, metadata)
	for key, value := range map[string]string{madeFor: o.Installation, madeAt: o.Place} {
		if value != "" {
			marked[key] = value
		}
	}
	return marked
}

// Has reports whether the metadata names this owner.
func (o Owner) Has(metadata map[string]string) bool {
	return o.Marked(metadata) || o.Place != "" && metadata[madeAt] == o.Place
}

// Marked reports whether the metadata names this exact installation, as opposed to an earlier database with the same
// name and cluster.
func (o Owner) Marked(metadata map[string]string) bool {
	return o.Installation != "" && metadata[madeFor] == o.Installation
}

// Other returns the name of the owner in the metadata, if the owner is another database. It returns "" if the owner is this
// database or is unknown. Other programs and older versions record no owner.
func (o Owner) Other(metadata map[string]string) string {
	// A database restored without its data has no installation ID until a relay starts on it, so only Place (its name and cluster)
	// can be compared.
	unknown := o.Installation == "" && (o.Place == "" || metadata[madeAt] == "")
	if metadata[madeFor] == "" || unknown || o.Has(metadata) {
		return ""
	}
	if name, _, found := strings.Cut(metadata[madeAt], "@"); found {
		return "database " + name
	}
	return "another database"
}

// publishedTo is a metadata key that is never sent to the server. Its value is the incarnation of the stream that the database
// has previously published to under the same name.
const publishedTo = "jetbox-published"

// For returns c marked as belonging to o. before is the incarnation of the stream of that name that the relay has
// already published to, or 0 if there is none.
func For(o Owner, before int64, c jetstream.StreamConfig) jetstream.StreamConfig {
	c.Metadata = o.Mark(c.Metadata)
	if before == 0 {
		return c
	}
	return noted(c, publishedTo, strconv.FormatInt(before, 10))
}

// PublishedTo returns the incarnation that For has recorded in c, or 0 if the database has not published to such a stream.
func PublishedTo(c jetstream.StreamConfig) int64 {
	before, _ := strconv.ParseInt(c.Metadata[publishedTo], 10, 64) // zero if the key is missing
	return before
}

// OwnerOf returns the database that a stream belongs to.
func OwnerOf(c jetstream.StreamConfig) Owner { return Owner{c.Metadata[madeFor], c.Metadata[madeAt]} }

// strange returns an error if the existing stream belongs to another database. A relay that already shared the stream
// before owners were recorded may continue to use it.
func strange(info *jetstream.StreamInfo, want jetstream.StreamConfig) error {
	other := OwnerOf(want).Other(info.Config.Metadata)
	if before := PublishedTo(want); other == "" || before != 0 && IsOf(info, before) {
		return nil
	}
	return misconfigured(info.Config.Name, fmt.Sprintf("belongs to the outbox of %s. If the stream were shared, that database's workers would run this database's "+
		"messages: declare a stream with a different name and different subjects under streams in jetbox.yaml. If the other "+
		"database no longer exists, take over its stream: nats stream edit %s --metadata %s=", other, info.Config.Name, madeFor))
}

// owned returns the configuration have, marked with the owner of want, and reports whether that changed it. Only streams that
// jetbox created are marked: another program may recreate its stream at each start, and NATS rejects that if the configuration
// has changed.
func owned(have, want jetstream.StreamConfig) (jetstream.StreamConfig, bool) {
	o := OwnerOf(want)
	if have.Metadata[MadeBy] == "" || o.Other(have.Metadata) != "" && have.Metadata[madeAt] != "" {
		return have, false
	}
	before := have.Metadata
	have.Metadata = o.Mark(before)
	return have, !maps.Equal(before, have.Metadata)
}

// Incarnation returns a value that distinguishes a stream from an earlier stream with the same name. If jetbox created the
// stream, the value is a hash of the ID in the metadata. Otherwise it is the creation time, which NATS up to 2.14.5 can change
// by itself.
func Incarnation(info *jetstream.StreamInfo) time.Time {
	id := info.Config.Metadata[MadeBy]
	if id == "" {
		return info.Created
	}
	hash := fnv.New64a()
	hash.Write([]byte(id))
	return time.Unix(0, int64(hash.Sum64()))
}

// IsOf reports whether an incarnation recorded in the ledger refers to this stream. Older relays recorded the creation
// time instead.
func IsOf(info *jetstream.StreamInfo, created int64) bool {
	return created == Incarnation(info).UnixNano() || created == info.Created.UnixNano()
}
