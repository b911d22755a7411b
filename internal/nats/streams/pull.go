package streams

import (
	"cmp"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// Pull is the size of a request for a consumer's next messages. It marshals to the request's JSON.
type Pull struct {
	Batch    int           `json:"batch"`
	MaxBytes int           `json:"max_bytes"`
	Expires  time.Duration `json:"expires"`
}

// PullWithin returns a request for up to n messages that waits for up to expires, reduced to what the consumer allows.
// The consumer's configuration includes the limits of its server. maxPayload is the server's max_payload: a request must
// have room for the largest message, including its headers, or that message would block the consumer.
func PullWithin(consumer jetstream.ConsumerConfig, maxPayload int64, n int, expires time.Duration) Pull {
	return Pull{
		Batch:    atMost(n, consumer.MaxRequestBatch),
		MaxBytes: atMost(max(8<<20, 2*int(maxPayload)), consumer.MaxRequestMaxBytes),
		Expires:  atMost(expires, consumer.MaxRequestExpires),
	}
}

// atMost returns the smaller of n and limit. A limit of zero means unlimited.
func atMost[N int | time.Duration](n, limit N) N { return min(n, cmp.Or(max(limit, 0), n)) }
