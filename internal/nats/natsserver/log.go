package natsserver

import (
	"context"
	"fmt"
	"log/slog"
	"regexp"
	"sync"
	"time"
)

// serverLog replaces the server's own logger, which would exit the process on a fatal error.
type serverLog struct {
	write func(slog.Level, string)
	fatal chan string // receives the first fatal line
}

// Fatalf records why the server cannot start.
func (l serverLog) Fatalf(format string, v ...any) {
	select {
	case l.fatal <- fmt.Sprintf(format, v...):
	default:
	}
}

func (l serverLog) Errorf(format string, v ...any) {
	l.write(slog.LevelError, fmt.Sprintf(format, v...))
}

func (l serverLog) Warnf(format string, v ...any) {
	l.write(slog.LevelWarn, fmt.Sprintf(format, v...))
}

func (l serverLog) Noticef(format string, v ...any) {
	l.write(slog.LevelDebug, fmt.Sprintf(format, v...))
}

func (l serverLog) Debugf(string, ...any) {}
func (l serverLog) Tracef(string, ...any) {}

// The server reports most failures of its store only in its log, and leaves the client without a reply. These patterns
// classify the log lines of the nats-server version in go.mod.
var (
	// routineLine matches warnings that need no action: a busy machine, an index that is rebuilt after the process was
	// killed, a read from a stream that is being deleted, or a host that has only a loopback interface.
	routineLine = regexp.MustCompile(`(?i)\btook \d|took too long|processing time|outdated|prior state|store is closed|can not be resolved properly`)
	// clientLine matches lines about one connection, such as a refused login.
	clientLine = regexp.MustCompile(` - cid:\d+`)
	// storeFailureLine matches failures after which the store cannot be trusted, or refuses writes until a restart.
	storeFailureLine = regexp.MustCompile(`(?i)critical write error|failed to store a msg|will be disabled|disabling jetstream|` +
		`error on write store state|errored while updating state|error looking up message|corrupt|(stream|consumer) create failed`)
	// storageLimitLine matches the refusal of a message because the store has reached its size limit.
	storageLimitLine = regexp.MustCompile(`file resource limits exceeded for server`)
)

// repeatAfter is how long a repeated line is logged only at debug level, and how long an error counts as current.
const repeatAfter = time.Minute

// monitor forwards the log of one run of the server to jetbox's log, and remembers the problems that it mentions.
type monitor struct {
	log    *slog.Logger
	failed func() // called when the store has failed

	mu          sync.Mutex
	started     bool
	failure     string // the first line that showed a failure of the store
	limitHit    bool
	lastError   string
	lastErrorAt time.Time
	logged      map[string]bool // the lines that were logged since loggedSince, without their numbers
	loggedSince time.Time
}

var digits = regexp.MustCompile(`\d+`)

// write is called by the server while it holds its own locks, so it must not call the server.
func (m *monitor) write(level slog.Level, line string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case level < slog.LevelWarn, routineLine.MatchString(line):
		level = slog.LevelDebug
	case clientLine.MatchString(line):
		level = slog.LevelWarn
	case !m.started, storeFailureLine.MatchString(line):
		// Any warning during startup counts as a failure, because the server only warns about a file that it cannot load.
		if m.failure == "" {
			m.failure = line
			m.failed()
		}
	case level == slog.LevelError:
		m.lastError, m.lastErrorAt = line, time.Now()
		m.limitHit = m.limitHit || storageLimitLine.MatchString(line)
	}
	if level > slog.LevelDebug && m.repeats(line) {
		level = slog.LevelDebug
	}
	m.log.LogAttrs(context.Background(), level, "embedded NATS server: "+line)
}

// repeats reports whether a line that differs only in its numbers was logged recently.
func (m *monitor) repeats(line string) bool {
	if time.Since(m.loggedSince) > repeatAfter {
		m.logged, m.loggedSince = map[string]bool{}, time.Now()
	}
	key := digits.ReplaceAllString(line, "")
	seen := m.logged[key]
	m.logged[key] = true
	return seen
}

// markStarted records that the server has finished loading its store.
func (m *monitor) markStarted() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.started = true
}

// storeState returns the line that showed a failure of the store, if any, and whether the store has reached its size limit.
func (m *monitor) storeState() (failure string, limitHit bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.failure, m.limitHit
}

// recentError returns the server's last error if it is recent. Errors about a single client or about the store are excluded.
func (m *monitor) recentError() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	if time.Since(m.lastErrorAt) > repeatAfter {
		return ""
	}
	return m.lastError
}
