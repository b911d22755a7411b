package telemetry

import (
	"errors"
	"strings"
	"testing"
)

func TestNewLogger_WritesOnlyAFewKilobytesOfALongError(t *testing.T) {
	t.Parallel()
	for _, format := range []string{"json", "text"} {
		var out strings.Builder
		log, err := NewLogger(&out, LogConfig{Format: format})
		if err != nil {
			t.Fatal(err)
		}
		if log.Error("failed", "error", errors.New(strings.Repeat("ä", 1<<20))); out.Len() > 4000 || !strings.Contains(out.String(), "ää…") {
			t.Errorf("%s: the log has %d bytes, want the beginning of the error", format, out.Len())
		}
	}
}
