package broker

import (
	"testing"
	"time"
)

func TestPace_DelaysMessagesOnlyWhileManyAreCirculating(t *testing.T) {
	t.Parallel()
	var r returned
	now := time.Now()
	for range 4000 {
		r.pace(now)
	}
	if during, after := r.pace(now), r.pace(now.Add(time.Minute)); during != 10*time.Second || after > 10*time.Millisecond {
		t.Errorf("the delay is %v during a backlog and %v after it, want 10s and almost none", during, after)
	}
}
