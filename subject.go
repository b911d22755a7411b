package jetbox

// Subject associates a subject with the type of its payload, so that the compiler checks that senders and handlers
// agree. Declare it in a package that both can import:
//
//	const Placed jetbox.Subject[Order] = "jobs.order.placed"
//
// Placed.Message then takes an Order, and so must a handler that is registered for Placed with inbox.OnTx.
type Subject[T any] string

// Message returns a message with the given payload, which is encoded as JSON unless it is a []byte or json.RawMessage.
// The caller can set other fields, such as Key.
func (s Subject[T]) Message(payload T) Message {
	if body, ok := any(payload).([]byte); ok {
		return Message{Subject: string(s), Bytes: append([]byte{}, body...)} // never nil, because nil means that Bytes is unset
	}
	return Message{Subject: string(s), Payload: payload}
}
