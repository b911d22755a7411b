package wire_test

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/job/wire"
)

// Consumers in other languages make the same text, and jetbox.claim the same UUID of it.
func TestPlaceID_IsStreamSequenceAndMilliseconds(t *testing.T) {
	t.Parallel()
	place := wire.PlaceID("JOBS", 17, time.UnixMilli(1766360000123).Add(999*time.Microsecond))
	if place != "JOBS/17/1766360000123" {
		t.Errorf("PlaceID = %s", place)
	}
	if got := wire.Decode(nil, place).ID.String(); got != "1324c375-7958-836c-a3e5-28b75044ca43" {
		t.Errorf("its UUID is %s", got)
	}
	h := nats.Header{wire.BrokerIDHeader: {"order-17"}}
	if got := wire.ID(h, place); got != "order-17" {
		t.Errorf("ID = %s, want that of the publisher", got)
	}
	h.Set(wire.MessageIDHeader, "01890a5d-ac96-774b-bcce-b302099a8057")
	if got := wire.ID(h, place); got != "01890a5d-ac96-774b-bcce-b302099a8057" {
		t.Errorf("ID = %s, want jetbox's own", got)
	}
}
