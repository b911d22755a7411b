package call

import (
	"strings"
	"sync"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/internal/tables/deadletter"
)

const maxLog = delivery.MaxLog

// log collects a handler's log output.
type log struct {
	mu   sync.Mutex // an abandoned handler may still be writing
	kept []byte
}

// Write appends p to the log, discarding the oldest output if the log is too long.
func (l *log) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.kept = append(l.kept, p[max(0, len(p)-maxLog):]...); len(l.kept) > 2*maxLog { // trim only occasionally, to avoid copying on every write
		l.kept = append([]byte(nil), l.kept[len(l.kept)-maxLog:]...)
	}
	return len(p), nil
}

// text returns the log as a string that is valid in a Postgres text column.
func (l *log) text() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return deadletter.Text(strings.ToValidUTF8(string(l.kept[max(0, len(l.kept)-maxLog):]), ""))
}
