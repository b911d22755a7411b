// Package declared has the streams of the configuration, and how far the relay is with each.
package declared

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/outbox/internal/records"
)

// Stream is a declared stream, and how far the relay is with it. The stream's pipeline keeps that up to date, and
// what runs beside the pipelines reads it.
type Stream struct {
	Config     jetstream.StreamConfig
	Takes      string                 // the regular expression of jetbox.relay_stream
	Generation atomic.Int64           // of its position in the ledger; negative before the first pipeline
	Incomplete atomic.Bool            // other streams may still hold messages of its subjects
	Behind     atomic.Bool            // messages may be pending
	Progress   Progress               // how far it is read
	Backlog    atomic.Pointer[string] // while there is one: up to which snapshot turns are published
	Turned     chan []records.Row     // messages that have their turn, and go ahead of the backlog

	stop atomic.Pointer[context.CancelCauseFunc] // of the pipeline that runs, if one does
}

// New returns the streams with their shares of all subjects: the first one has also what no stream takes.
func New(configs []jetstream.StreamConfig) []*Stream {
	list := make([]*Stream, len(configs))
	var others []string
	for i, cfg := range configs {
		list[i] = &Stream{Config: cfg, Takes: streams.Pattern(streams.Carried(cfg)), Turned: make(chan []records.Row, 1)}
		list[i].Generation.Store(-1)
		if i > 0 {
			others = append(others, streams.Carried(cfg)...)
		}
	}
	list[0].Takes = "" // all
	if len(others) > 0 {
		list[0].Takes = "^(?!" + strings.TrimPrefix(streams.Pattern(others), "^") + ")"
	}
	return list
}

// Begin notes that a pipeline begins to read: messages may be pending until a poll finds none.
func (s *Stream) Begin() {
	s.Behind.Store(true)
	s.Backlog.Store(nil)
	s.Progress.Until.Store(NothingYet)
}

// CatchUp notes that all messages are read and recorded.
func (s *Stream) CatchUp() {
	s.Behind.Store(false)
	s.Backlog.Store(nil)
	s.Progress.Until.Store(CaughtUp)
}

// SetInterrupt sets how to end the pipeline that runs. Nil means that none runs.
func (s *Stream) SetInterrupt(end *context.CancelCauseFunc) { s.stop.Store(end) }

// Interrupt ends the pipeline that runs, if there is an error and a pipeline.
func (s *Stream) Interrupt(err error) {
	if stop := s.stop.Load(); err != nil && stop != nil {
		(*stop)(err)
	}
}

// AnyBehind reports whether some stream may have messages pending.
func AnyBehind(list []*Stream) bool {
	return slices.ContainsFunc(list, func(s *Stream) bool { return s.Behind.Load() })
}
