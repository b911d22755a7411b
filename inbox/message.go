package inbox

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/inbox/internal/call"
	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/internal/job/wire"
)

// Message is one delivery as a handler sees it.
type Message[T any] struct {
	ID          uuid.UUID
	Subject     string
	Key         string              // empty when the message has none
	Headers     map[string][]string // the application's own, without Job-Expires-At and Job-Priority
	ContentType string              // empty for JSON
	Payload     T
	// Attempt is 1 for the first run that counts, and one more for each that failed.
	Attempt int
	// Cursor is what an earlier attempt has kept with KeepCursor. It is empty if there is none.
	Cursor string
	// StoredAt is when the stream stored the message, by the broker's clock, or the one that it came along with.
	StoredAt time.Time
	// EnqueuedAt is when the job was enqueued or, if it was scheduled, when it was due. A next step has the time of its predecessor. It is
	// zero if the ID is not a UUIDv7 and there is no header Scheduled-At.
	EnqueuedAt time.Time
	// ExpiresAt is the time after which no attempt starts, or zero.
	ExpiresAt time.Time
	// Priority is from -100 to 100, and zero if the job has none.
	Priority int

	keyPrefix string
}

// IdempotencyKey is the same for every attempt at this message by this consumer, even if the handler moves to another
// queue, or a work queue's consumer is renamed. Send it along to other services.
func (m Message[T]) IdempotencyKey() string { return m.keyPrefix + "/" + m.ID.String() }

// newMessage returns a fresh copy that the handler may modify.
func newMessage[T any](d *delivery.Delivery) (Message[T], error) {
	p := d.Payload()
	payload, err := decode[T](p.Body)
	return Message[T]{
		ID: d.Env.ID, Subject: d.Subject(), Key: d.Env.Key, Headers: wire.WithoutOptions(d.Env.Headers),
		ContentType: p.ContentType, Payload: payload,
		Attempt: d.Attempt, Cursor: d.Cursor, StoredAt: d.Meta.Timestamp, EnqueuedAt: d.DueAt(), ExpiresAt: d.ExpiresAt(), keyPrefix: d.KeyPrefix(),
		Priority: d.Priority(),
	}, err
}

// decode returns body as a T: the bytes themselves for []byte and json.RawMessage, otherwise the decoded JSON.
func decode[T any](body []byte) (payload T, err error) {
	defer func() {
		if v := recover(); v != nil { // in T's own UnmarshalJSON
			err = call.PanicError(v)
		}
	}()
	switch p := any(&payload).(type) {
	case *[]byte:
		*p = bytes.Clone(body)
	case *json.RawMessage:
		*p = bytes.Clone(body)
	default:
		if err = json.Unmarshal(body, &payload); err != nil {
			err = decodeError(payload, err)
		}
	}
	return payload, err
}

// decodeError describes where a payload goes wrong, and quotes none of it.
func decodeError(target any, err error) error {
	if e, ok := errors.AsType[*json.SyntaxError](err); ok {
		return fmt.Errorf("payload is not JSON: syntax error at byte %d", e.Offset)
	}
	e, ok := errors.AsType[*json.UnmarshalTypeError](err)
	if !ok {
		return fmt.Errorf("the payload cannot be decoded into the handler's type %T", target)
	}
	kind, _, _ := strings.Cut(e.Value, " ") // "number 17" would quote it
	what := "it"
	if e.Field != "" {
		what = fmt.Sprintf("field %q", e.Field)
	}
	return fmt.Errorf("the payload cannot be decoded: %s is a JSON %s, but the handler expects %v", what, kind, e.Type)
}

// encodeOne returns the text of a result, or nil for one that is null or has no bytes.
func encodeOne(result any) (*string, error) {
	if raw, ok := result.(json.RawMessage); ok && len(raw) == 0 {
		return nil, nil
	}
	text, err := wire.JSON(result)
	switch {
	case err != nil:
		return nil, fmt.Errorf("encode the result: %w", err)
	case string(text) == "null":
		return nil, nil
	case !utf8.Valid(text):
		return nil, errors.New("the result is not valid UTF-8")
	}
	return new(string(text)), nil
}
