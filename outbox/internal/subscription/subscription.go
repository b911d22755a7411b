// Package subscription imports the events of another service's stream into the outbox. From there on they are ordinary messages.
//
// The position in the stream is stored in jetbox.subscription, in the transaction that inserts the events. NATS keeps no state
// for a subscriber, so after a restore of the database the subscription simply continues from the restored position.
//
// An Importer reads every message of the stream, including subjects that it does not import. Sequence numbers must
// therefore be consecutive, and any jump is a gap. The code in continuity.go handles gaps, and holes.go has the one
// exception.
package subscription

import (
	"errors"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"
)

// Config describes a subscription. Its fields are those of outbox.Subscription.
type Config struct {
	Stream    string
	Subjects  []string
	StartAt   time.Time
	StartNow  bool
	Dial      func() (*nats.Conn, error)
	APIPrefix string
}

// Importer imports the events of one subscription until an error occurs.
type Importer struct {
	*Runner
	Conn *pgx.Conn

	at      position
	imports []string // the configured Subjects, plus the subjects that standbys have requested
}

const (
	// importEvery is the minimum time between two small batches, because a transaction costs much the same for one event as for ten.
	importEvery = 4 * time.Millisecond
	// checkEvery is how often an idle importer asks NATS whether messages were removed before it could read them.
	checkEvery = 5 * time.Second
	// saveEvery is how often an idle importer records that it is still up to date.
	saveEvery = time.Minute
)

// ErrInterrupted means that the sequence of messages was interrupted, or that the subjects have changed.
// The next call of Run determines the cause.
var ErrInterrupted = errors.New("the import was interrupted")
