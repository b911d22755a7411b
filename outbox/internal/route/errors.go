package route

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// Class says what a publish error means for the relay.
type Class string

const (
	// Unknown means that the message may or may not be stored. Publish it again under the same ID.
	Unknown Class = "unknown"
	// BadMessage means that no stream will ever take the message: it becomes a dead letter.
	BadMessage Class = "bad_row" // as the metrics call it
	// WholeBatch means that an atomic batch was refused for one of its messages. Publish them one by one.
	WholeBatch Class = "whole_batch"
	// Configuration means that an operator has to act.
	Configuration Class = "configuration"
	// BackPressure means that the stream is full or the server busy.
	BackPressure Class = "back_pressure"
	// InProcess means that the broker has begun to store a message of this ID. After a change of the stream's leader
	// that message may be lost, and the broker refuses the ID until the duplicate window is over (nats-server 2.15.2).
	InProcess Class = "in_process"
)

// classes maps the server's error codes (nats-server 2.15.2, errors.json); all others are Unknown. Errors about
// TTLs, schedules and expected sequences are missing, because the relay sets no headers for them.
var classes = map[jetstream.ErrorCode]Class{
	10054: BadMessage, // message size exceeds maximum allowed
	10097: BadMessage, // header size exceeds maximum allowed of 64k

	10176: WholeBatch, // batch is incomplete: one message was lost, or refused as a bad row
	10201: WholeBatch, // batch contains a duplicate message ID

	10002: Configuration, // resource limits exceeded for account
	10028: Configuration, // account resources exceeded
	10039: Configuration, // jetstream not enabled for account
	10047: Configuration, // insufficient storage resources available
	10059: Configuration, // stream not found
	10076: Configuration, // jetstream not enabled
	10109: Configuration, // stream is sealed
	10122: Configuration, // maximum messages size exceeds the account's limit
	10174: Configuration, // batch publish is disabled
	10185: Configuration, // required API level not supported
	10205: Configuration, // fast batch publish is disabled

	10023: BackPressure, // insufficient resources
	10077: BackPressure, // maximum messages, bytes or messages per subject exceeded
	10167: BackPressure, // too many requests
	10210: BackPressure, // too many inflight batches of the stream
	10211: BackPressure, // too many inflight batches of the server

	10158: InProcess, // duplicate message ID is in process
}

// errNoBatches is for a server that takes no such batches, though the stream's configuration allows them: in a cluster
// another server may lead the stream now.
var errNoBatches = errors.New("the server does not support this kind of batch publishing")

// takesNoBatches says whether only the way is wrong by which messages were sent: such batches are disabled, the server
// is too old for them, or for their message IDs (nats-server 2.12.0).
func takesNoBatches(err error) bool {
	e, ok := errors.AsType[*jetstream.APIError](err)
	return errors.Is(err, errNoBatches) || ok && slices.Contains([]jetstream.ErrorCode{10174, 10205, 10185, 10177}, e.ErrorCode)
}

// Classify says what the error of a publish means.
func Classify(err error) Class {
	if e, ok := errors.AsType[*jetstream.APIError](err); ok {
		return cmp.Or(classes[e.ErrorCode], Unknown)
	}
	switch {
	case errors.Is(err, nats.ErrBadSubject), errors.Is(err, nats.ErrBadHeaderMsg), errors.Is(err, nats.ErrMaxPayload):
		return BadMessage
	case errors.Is(err, nats.ErrPermissionViolation), errors.Is(err, nats.ErrAuthorization):
		return Configuration
	}
	return Unknown
}

// IsFull reports whether err says that a stream has reached one of its size limits.
func IsFull(err error) bool {
	e, ok := errors.AsType[*jetstream.APIError](err)
	return ok && e.ErrorCode == 10077 && strings.HasPrefix(e.Description, "maximum") // a failing disk has the same code
}
