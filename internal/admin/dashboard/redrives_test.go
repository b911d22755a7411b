package dashboard

import (
	"testing"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/admin/holdups"
)

func TestHoldup_LinksToTheBlockingLettersWhateverItsWording(t *testing.T) {
	t.Parallel()
	letter := uuid.New()
	for keys, want := range map[int64]string{1: "id=" + letter.String(), 2: "subject=jobs.a"} {
		f := holdups.Facts{Held: []holdups.HeldKeys{{Pattern: "jobs.a", Keys: keys, Messages: 3, Letter: letter}}}
		f.Outbox.Leader = "relay"
		h := holdup{Holdup: holdups.Find(f)[0]}
		h.What, h.Command = "Quite different words.", ""
		if got := h.Redrives(); got != "dead-letters/redrive?"+want {
			t.Errorf("with %d blocked keys, the link is %q, want the query %s", keys, got, want)
		}
	}
}
