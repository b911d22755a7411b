// Package config reads jetbox.yaml. It reports every mistake at once, with line and column, and an unknown key is one.
// What the file leaves out is zero.
package config

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/jetboxhq/jetbox/internal/admin/typed"
)

// File is jetbox.yaml. The zero value is a file that says nothing. examples/jetbox.yaml says what each key means.
type File struct {
	Streams       []Stream       `yaml:"streams"`
	Subscriptions []Subscription `yaml:"subscriptions"`
	Relay         Relay          `yaml:"relay"`
	Schedules     []Schedule     `yaml:"schedules"`
	Subjects      []Subject      `yaml:"subjects"`
	Worker        Worker         `yaml:"worker"`
	Databases     []Database     `yaml:"databases"` // with them, the file has no streams, schedules and subjects of its own

	Missing bool `yaml:"-"` // the file does not exist; unlike an empty file, this leaves earlier declarations in place
}

// Relay is the section relay.
type Relay struct {
	Retention           Duration `yaml:"retention"`
	Lease               Duration `yaml:"lease"`
	FallbackPoll        Duration `yaml:"fallback_poll"`
	ConfirmGrace        Duration `yaml:"confirm_grace"`
	PublishAfterStandby string   `yaml:"publish_after_standby"`
	DrainTimeout        Duration `yaml:"drain_timeout"`

	// Deprecated: the relay compares its messages with the inboxes of all consumers.
	ConfirmConsumer string `yaml:"confirm_consumer" deprecated:"true"`
	// Deprecated: as ConfirmConsumer.
	ConfirmStream string `yaml:"confirm_stream" deprecated:"true"`
}

// Worker is the section worker.
type Worker struct {
	Stream         string    `yaml:"stream"`
	Consumer       string    `yaml:"consumer"`
	Subjects       []string  `yaml:"subjects"`
	Batch          Count     `yaml:"batch"`
	Concurrency    Count     `yaml:"concurrency"`
	Calls          Count     `yaml:"calls"`
	MaxAttempts    Count     `yaml:"max_attempts"`
	RetryDelay     Duration  `yaml:"retry_delay"`
	AckWait        Duration  `yaml:"ack_wait"`
	HandlerTimeout Duration  `yaml:"handler_timeout"`
	Retention      Duration  `yaml:"retention"`
	DrainTimeout   Duration  `yaml:"drain_timeout"`
	Handlers       []Handler `yaml:"handlers"`

	UnhandledTimeout Duration `yaml:"unhandled_timeout"`

	Queues map[string]Queue `yaml:"queues"`
}

// Count is a whole number above zero. The zero value is one that the file leaves out.
type Count int

// UnmarshalText reads a number such as 500.
func (c *Count) UnmarshalText(text []byte) error {
	n, err := strconv.ParseInt(strings.ReplaceAll(string(text), "_", ""), 10, 32)
	if err != nil || n <= 0 {
		return fmt.Errorf("%q is not a positive integer: omit the key to use the default", text)
	}
	*c = Count(n)
	return nil
}

// Rate is how many messages may begin in a second. The zero value is no limit.
type Rate float64

// UnmarshalText reads a number such as 10 or 0.5.
func (r *Rate) UnmarshalText(text []byte) error {
	n, err := strconv.ParseFloat(strings.ReplaceAll(string(text), "_", ""), 64)
	if err != nil || !(n >= 0.0001 && n <= 100_000) {
		return fmt.Errorf("%q is not a number from 0.0001 to 100000: omit the key for no limit", text)
	}
	*r = Rate(n)
	return nil
}

// DefaultPath is where the file is that nobody has named.
func DefaultPath() string {
	const path, short = "jetbox.yaml", "jetbox.yml"
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
		if _, err := os.Stat(short); err == nil {
			return short
		}
	}
	return path
}

// maxSize is far beyond any real file: a wrong path is noticed, not read.
const maxSize = 1 << 20

// Load reads the file at path.
func Load(path string) (File, error) {
	text, err := read(path)
	if err != nil {
		return File{}, fmt.Errorf("config %s: %w", path, err)
	}
	return parse(path, text)
}

func read(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, errors.Unwrap(err) // the path is named by the caller
	}
	defer f.Close()
	if info, err := f.Stat(); err == nil && info.IsDir() {
		return nil, errors.New("is a directory, not a file")
	}
	text, err := io.ReadAll(io.LimitReader(f, maxSize+1))
	if err != nil {
		return nil, err
	}
	if len(text) > maxSize {
		return nil, fmt.Errorf("is larger than %d bytes", maxSize)
	}
	text = clean(text)
	if i := bytes.IndexByte(text, 0); i >= 0 {
		return nil, fmt.Errorf("line %d contains a NUL byte, so the file is binary, or UTF-16 without a byte order mark: save it as UTF-8",
			1+bytes.Count(text[:i], []byte("\n")))
	}
	return text, nil
}

// ConsumerName returns the worker's consumer, which is worker when the file names none.
func (f File) ConsumerName() string { return cmp.Or(f.Worker.Consumer, "worker") }

// Duration is a time.Duration above zero.
type Duration time.Duration

// UnmarshalText reads text such as 90s.
func (d *Duration) UnmarshalText(text []byte) error {
	v, err := ParseDuration(string(text))
	*d = Duration(v)
	return err
}

// ParseDuration reads a duration above zero.
func ParseDuration(s string) (time.Duration, error) {
	d, err := typed.Duration(s)
	if err != nil || d <= 0 {
		return 0, fmt.Errorf("%q is not a positive duration; examples: 500ms, 90s, 1h30m, 14d", s)
	}
	return d, nil
}
