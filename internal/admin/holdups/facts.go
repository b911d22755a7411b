package holdups

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/admin/daemon"
	"github.com/jetboxhq/jetbox/internal/admin/doctor"
	"github.com/jetboxhq/jetbox/internal/admin/locate"
	"github.com/jetboxhq/jetbox/internal/deadletter"
	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/outbox"
)

// Facts are what Postgres and NATS say at one moment.
type Facts struct {
	At            time.Time // by the database's clock
	Outbox        outbox.Status
	Retrying      int64 // messages that will be retried
	MoreRetrying  bool  // there are more than were counted
	Dead          int64 // dead letters; above DeadCap there are more than were counted
	Failing       []Failing
	Transactions  []Transaction
	Locks         []Lock
	Overdue       []Overdue
	Subjects      []SubjectStatus // those with a rule
	Held          []HeldKeys
	Subscriptions []outbox.SubscriptionStatus
	Unconsumed    []Unconsumed
	Died          []deadletter.Group // letters of the last day
	Busy          []string           // consumers with messages that are running or have just failed
	Pauses        []Pause
	Daemons       []daemon.Alive
	Minutes       []Minute // of the last hour, oldest first
	Standby       bool     // these are the facts of a standby
	ReadOnly      string   // the statement that ends it; empty if sessions can write
	Enqueued      int64    // rows that the outbox ever took, those rolled back included
	Done          int64    // rows that the inbox took since statistics began

	// A Watcher knows how fast these grow.
	EnqueuedPerSecond, PublishedPerSecond, DonePerSecond float64

	// Embedded is set if the database is served by jetbox up or package embedded.
	Embedded bool

	away    error          // the error that the field NATS describes
	waited  time.Duration  // how long Read waited for NATS before the read failed
	NATS    string         // why nothing is known of the streams; empty is no trouble
	Off     doctor.Finding // that NATS answers and has no JetStream; empty if not
	Streams []Stream
	past    []string // the names of streams that were declared before
}

// Up to these numbers things are counted, and after these times they are worth a word.
const (
	DeadCap        = 10_000           // the limit when counting dead letters
	SubjectCap     = DeadCap          // the limit when counting the messages of a subject with a rule
	heldCap        = 100              // the limit when counting keys that are blocked by dead letters
	maxSubjects    = 10_000           // a work queue with more subjects is not searched for leftover messages
	many           = 3                // how many messages with the same error count as many
	lasting        = 5 * time.Second  // how long a message must be failing or stalled to be reported
	Forever        = daemon.Forever   // a longer pause counts as indefinite
	oldTransaction = time.Minute      // the age at which an open transaction that has written to the outbox is reported
	patience       = 2 * time.Second  // the timeout for NATS, and the delay before Read checks whether a lock blocks it
	slowPostgres   = 30 * time.Second // the timeout for Postgres when it is slow but not blocked
)

// Pause is the last one of a consumer or, without a name, of the relay.
type Pause struct {
	Consumer, Actor string
	At              time.Time
}

// Transaction is one that has written to the outbox and not ended for long.
type Transaction struct {
	Owner string
	Age   time.Duration
	End   string // the statement that ends it
}

// Minute is what waited then.
type Minute struct {
	Minute   time.Time
	Pending  int64            // in the outbox
	Waiting  map[string]int64 // for a worker, by stream
	Enqueued int64            // as in Facts
	Done     int64            // as in Facts
}

// Stream is a declared stream, or one that was declared before and still has messages.
type Stream struct {
	Name       string
	Past       bool
	Subjects   []string
	Gone, Full bool
	Messages   int64
	Oldest     time.Duration // for how long the first message waits; zero where that is not known
	Replicas   int
	StandIn    bool // it is an in-memory substitute for a stream whose files NATS may still have
	Consumers  []Consumer
	Untaken    []Untaken
	Refused    []Untaken // subjects that wait in Postgres, because another program's stream does not take them
	Fix        string    // the line of jetbox.yaml that would change that
	has, lacks []string
}

// Untaken is a subject that no consumer takes.
type Untaken struct {
	Subject  string
	Messages int64
}

// Consumer is a durable consumer of a stream.
type Consumer struct {
	Stream, Name string
	Subjects     []string      // none is all
	Waiting      int64         // messages that it has not delivered yet
	InHand       int64         // delivered and not settled, those to be tried again included
	Oldest       time.Duration // for how long the first of them waits; zero where that is not known
	Asks         bool          // some worker waits for messages
	Quiet        time.Duration // since it last delivered a message, or had one settled
	Stands       time.Duration // since the first of those in hand was settled, or there was none
	Paused       bool
	Resumes      time.Duration // until the pause ends
}

// Takes reports whether the consumer gets the messages of subject.
func (c Consumer) Takes(subject string) bool {
	return streams.FiltersTake(c.Subjects, subject)
}

// Waiting is how many messages no worker has yet.
func (s Stream) Waiting() (n int64) {
	for _, c := range s.Consumers {
		n += c.Waiting
	}
	return n
}

// Consumers are those of all streams.
func (f Facts) Consumers() (list []Consumer) {
	for _, s := range f.Streams {
		list = append(list, s.Consumers...)
	}
	return list
}

// Works reports whether c has a worker: one that waits for messages, has just got some, or is busy with as many as it can take.
func (f Facts) Works(c Consumer) bool {
	return !c.Paused && (c.Asks || c.InHand > 0 && (c.Quiet < lasting || slices.Contains(f.Busy, c.Name)))
}

// Attempts is how many a message of subject gets from consumer; zero is unknown.
func (f Facts) Attempts(consumer, subject string) int {
	for _, d := range f.Daemons {
		if d.Details.Consumer != consumer {
			continue
		}
		narrowest := ">"
		for pattern := range d.Details.Attempts {
			if streams.Covers(pattern, subject) && streams.Covers(narrowest, pattern) {
				narrowest = pattern
			}
		}
		if n := d.Details.Attempts[narrowest]; n > 0 {
			return n
		}
	}
	return 0
}

// ago returns what was at least that time before, and at most unseenEvery more, or nil.
func (f Facts) ago(d time.Duration) *Minute {
	for _, m := range slices.Backward(f.Minutes) {
		if age := f.At.Sub(m.Minute); age >= d && age <= d+unseenEvery+time.Minute {
			return &m
		}
	}
	return nil
}

// Read queries Postgres and NATS about the declared streams. If NATS is unreachable, that is recorded in the facts and
// is not an error. The time spent waiting for NATS does not count toward the timeout for Postgres. If js is nil, away
// says why. If another session holds an exclusive lock that Read needs, the error is a *BlockedError.
func Read(ctx context.Context, conn *pgx.Conn, js jetstream.JetStream, away error, declared []jetstream.StreamConfig) (f Facts, err error) {
	err = unlessBlocked(ctx, conn.Config(), func(ctx context.Context) (err error) {
		if f, err = readDatabase(ctx, conn); err != nil {
			return err
		}
		return errors.Join(f.readDied(ctx, conn), f.readSucceeded(ctx, conn), f.readUsual(ctx, conn))
	})
	if err != nil {
		return f, fmt.Errorf("holdups: %w", err)
	}
	if away == nil {
		away = f.readNATS(ctx, js, declared)
	}
	if away != nil {
		f.away, f.NATS = away, strings.ReplaceAll(away.Error(), "\n", " ")
		f.Off, _ = doctor.JetStreamOff(away)
		f.Embedded = f.Embedded || errors.Is(away, locate.ErrNoLeader)
		return f, nil
	}
	err = unlessBlocked(ctx, conn.Config(), func(ctx context.Context) error {
		return errors.Join(readRefused(ctx, conn, f.Streams), leaveOutCancelled(ctx, conn, f.Streams))
	})
	if err != nil {
		return f, fmt.Errorf("holdups: %w", err)
	}
	f.Streams = append(f.Streams, readPast(ctx, js, f.past)...)
	return f, nil
}

func (f *Facts) readNATS(ctx context.Context, js jetstream.JetStream, declared []jetstream.StreamConfig) (err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, patience, errors.New("no answer in time"))
	defer cancel()
	start := time.Now()
	if f.Streams, err = readStreams(ctx, js, declared); err != nil {
		f.waited = time.Since(start)
	}
	return err
}
