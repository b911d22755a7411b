// Package declared holds the configured streams and the relay's progress on each.
package declared

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/job/wildcard"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/outbox/internal/records"
)

// Stream is a declared stream and the relay's progress on it. The stream's pipeline updates it, and the relay's other
// goroutines read it.
type Stream struct {
	Config     jetstream.StreamConfig
	Takes      string                    // the regular expression for the stream's subjects, as in jetbox.relay_stream
	Generation atomic.Int64              // the generation of the stream's ledger position; negative before the first pipeline starts
	Incomplete atomic.Bool               // other streams may still hold messages of this stream's subjects
	Behind     atomic.Bool               // the outbox may have unpublished messages for this stream
	Full       atomic.Bool               // the stream has reached a size limit since it was last caught up
	Unread     atomic.Bool               // the stream has subscribers, but no consumer in this database
	Readers    atomic.Value              // a string that describes the stream's consumers when ownership.NoteEvents last recorded them
	Progress   Progress                  // how far the stream's messages have been read
	Backlog    atomic.Pointer[string]    // during a backlog, the snapshot up to which messages with a turn have been published
	Turned     chan []records.Row        // messages that have their turn and skip ahead of the backlog
	Refusal    atomic.Pointer[Refusal]   // set while messages with a turn are waiting for the stream to accept their subject
	Sent       atomic.Pointer[Sent]      // how far messages have been published, which may be further than the ledger says
	Refilled   atomic.Pointer[time.Time] // when jobs from the reserve were last published, or nil

	Prioritized sync.Map // its keys are the subjects of the jobs with a priority that were read since the last report

	stop atomic.Pointer[context.CancelCauseFunc] // cancels the running pipeline, if any
}

// Sent is a position up to which messages have been published in one generation.
type Sent struct {
	records.Position
	Generation int64
}

// Refusal holds the subjects that a stream had in NATS when it did not accept a message.
type Refusal struct {
	Subjects []string
	At       time.Time
}

// New returns the streams with the subjects assigned to each. The first stream also gets the subjects that match no
// stream.
func New(configs []jetstream.StreamConfig) []*Stream {
	list := make([]*Stream, len(configs))
	var others []string
	for i, cfg := range configs {
		list[i] = &Stream{Config: cfg, Takes: wildcard.Pattern(streams.Carried(cfg)), Turned: make(chan []records.Row, 1)}
		list[i].Generation.Store(-1)
		list[i].Progress.Until.Store(NothingYet) // the leader may give turns before the pipeline has started
		if i > 0 {
			others = append(others, streams.Carried(cfg)...)
		}
	}
	list[0].Takes = "" // an empty pattern matches all subjects
	if len(others) > 0 {
		list[0].Takes = "^(?!" + strings.TrimPrefix(wildcard.Pattern(others), "^") + ")"
	}
	return list
}

// Begin records that a pipeline has started. Messages count as pending until a poll finds none.
func (s *Stream) Begin() {
	s.Behind.Store(true)
	s.Backlog.Store(nil)
	s.Progress.Until.Store(NothingYet)
}

// CatchUp records that all messages have been read and recorded.
func (s *Stream) CatchUp() {
	s.Behind.Store(false)
	s.Full.Store(false)
	s.Backlog.Store(nil)
	s.Progress.Until.Store(CaughtUp)
}

// SetInterrupt sets the function that cancels the running pipeline. Nil means that no pipeline is running.
func (s *Stream) SetInterrupt(end *context.CancelCauseFunc) { s.stop.Store(end) }

// Interrupt cancels the running pipeline, if any, unless err is nil.
func (s *Stream) Interrupt(err error) {
	if stop := s.stop.Load(); err != nil && stop != nil {
		(*stop)(err)
	}
}

// AnyRefilled reports whether some stream has received jobs from the reserve within the given time.
func AnyRefilled(list []*Stream, within time.Duration) bool {
	return slices.ContainsFunc(list, func(s *Stream) bool {
		at := s.Refilled.Load()
		return at != nil && time.Since(*at) < within
	})
}

// AnyBehind reports whether some stream may have messages pending.
func AnyBehind(list []*Stream) bool {
	return slices.ContainsFunc(list, func(s *Stream) bool { return s.Behind.Load() })
}
