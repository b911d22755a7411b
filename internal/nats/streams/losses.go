package streams

import (
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// minAge is how long workers may be down before a stream drops what they have not seen.
const minAge = time.Hour

type complaints []string

func (c *complaints) note(wrong bool, format string, args ...any) {
	if wrong {
		*c = append(*c, fmt.Sprintf(format, args...))
	}
}

// losses names each setting by which a stream drops a message after its ack, or acks it before it has it.
func losses(c jetstream.StreamConfig) (found complaints) {
	edit := "run nats stream edit " + c.Name
	found.note(c.Discard == jetstream.DiscardOld && c.MaxMsgs > 0,
		"discard is old with max_msgs %d, so a full stream drops messages it has acknowledged: %s --discard=new", c.MaxMsgs, edit)
	found.note(c.Discard == jetstream.DiscardOld && c.MaxBytes > 0,
		"discard is old with max_bytes %d, so a full stream drops messages it has acknowledged: %s --discard=new", c.MaxBytes, edit)
	found.note(c.MaxMsgsPerSubject > 0 && (c.Discard == jetstream.DiscardOld || !c.DiscardNewPerSubject),
		"max_msgs_per_subject is %d, so a new message evicts an older message on the same subject: %s --max-msgs-per-subject=-1", c.MaxMsgsPerSubject, edit)
	found.note(c.MaxAge > 0 && c.MaxAge < minAge,
		"max_age is %s, but must be at least %s or unlimited, because older messages are dropped while workers are down: "+
			"increase max_age in jetbox.yaml or RelayConfig.Streams. If it is not set there, %s --max-age=%s", c.MaxAge, minAge, edit, minAge)
	found.note(c.NoAck, "no_ack is true, so publishers get no confirmation that a message was stored: %s --ack", edit)
	found.note(c.PersistMode == jetstream.AsyncPersistMode,
		"persist_mode is async, so messages are acknowledged before they are written, and this cannot be changed: drain the stream and delete it")
	return found
}

// MaxAckPending is how many messages a consumer's workers have in hand together, with those that wait for a retry.
const MaxAckPending = 20_000

// Narrow says what the server, the account, the stream or a person gives a consumer less of than a worker asks for.
func Narrow(c jetstream.ConsumerConfig) (found complaints) {
	found.note(c.MaxAckPending > 0 && c.MaxAckPending < 1000, // what the server gives by itself
		"max_ack_pending is %d, but a worker requests %d: if messages that are waiting for a retry reach the limit, all other messages are blocked", c.MaxAckPending, MaxAckPending)
	found.note(c.MaxRequestBatch > 0 && c.MaxRequestBatch < 100, "max_request_batch is %d: workers have to send more fetch requests, which slows them down", c.MaxRequestBatch)
	found.note(c.InactiveThreshold > 0 && c.InactiveThreshold < 24*time.Hour,
		"inactive_threshold is %s: NATS deletes the consumer if no worker runs for that long, and a new consumer receives all of "+
			"the stream's messages again", c.InactiveThreshold)
	return found
}

// MayEvict reports whether a stream's limits on the number or size of its messages may remove old messages to make room for new ones.
func MayEvict(c jetstream.StreamConfig) bool {
	return c.MaxMsgsPerSubject > 0 || c.Discard == jetstream.DiscardOld && (c.MaxMsgs > 0 || c.MaxBytes > 0)
}
