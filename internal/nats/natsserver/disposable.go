package natsserver

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/jetboxhq/jetbox/internal/host/datadir"
	"github.com/jetboxhq/jetbox/internal/wait"
)

const (
	// checkEvery is how often a running server's store is tested. A standby's server writes nothing, so it would not
	// otherwise notice a failure.
	checkEvery = 5 * time.Second
	// minRoom is the space that a server needs to start: enough for a few messages of the largest size.
	minRoom = 4 << 20
	// The delay before a restart doubles with each failure, and is reset when the server has run for stableAfter. The first
	// delay gives another process time to become the leader.
	firstDelay, maxDelay, stableAfter = time.Second, 10 * time.Second, time.Minute
)

// Disposable is a server whose contents can all be published again from Postgres. When its store is damaged, deleted or
// cannot be written, it stops, discards the store, and starts again on the same port as soon as the disk accepts writes.
type Disposable struct {
	dir     string
	store   store
	options server.Options
	log     *slog.Logger
	restore func() error
	wake    chan struct{} // tells Run that the server has failed

	// Trouble and RecentError read these two atomic fields without locking mu, because mu is held while the server starts or
	// stops.
	trouble atomic.Pointer[error]
	monitor atomic.Pointer[monitor]

	mu      sync.Mutex
	running *server.Server // nil while the server is stopped
	unlock  func() error   // releases the data directory
}

// DisposableConfig describes a Disposable.
type DisposableConfig struct {
	// Dir is the data directory. Only one process can use it at a time.
	Dir string
	// Port is the port that the server listens on. Zero means the port that it last used with Dir, or any free port.
	Port int
	// Tune changes the server's options.
	Tune []func(*server.Options)
	// Restore is called before each start, to write the caller's own files into Dir if they are missing. It may be nil.
	Restore func() error
	// Logger receives the server's warnings and errors.
	Logger *slog.Logger
}

// StartDisposable starts a server. The caller calls Run and then Close.
//
// It returns an error if the directory or the port is in use, or if this user may not write to the directory. If the disk
// refuses writes for another reason, it returns a stopped server, which Run starts later.
func StartDisposable(cfg DisposableConfig) (*Disposable, error) {
	dir, err := datadir.Open(cfg.Dir)
	if err != nil {
		return nil, fmt.Errorf("nats server: %w", err)
	}
	d := &Disposable{dir: dir, options: newOptions(dir, cfg.Port, cfg.Tune), log: cfg.Logger, restore: cfg.Restore, wake: make(chan struct{}, 1)}
	d.store = store(d.options.StoreDir)
	if d.unlock, err = datadir.Lock(filepath.Join(dir, lockFile)); err != nil {
		return nil, fmt.Errorf("nats server: %w", err)
	}
	if err := d.firstStart(); err != nil {
		return nil, errors.Join(fmt.Errorf("nats server: start: %w", err), d.unlock())
	}
	return d, nil
}

// Port returns the port that the server listens on. It does not change when the server restarts.
func (d *Disposable) Port() int { return d.options.Port }

// Clients returns how many connections the server has.
func (d *Disposable) Clients() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.running == nil {
		return 0
	}
	return d.running.NumClients()
}

// Trouble returns why the server is stopped, or nil while it runs. It does no I/O.
func (d *Disposable) Trouble() error {
	if err := d.trouble.Load(); err != nil {
		return *err
	}
	return nil
}

// RecentError returns an error that the running server has logged within the last minute, or nil.
func (d *Disposable) RecentError() error {
	if m := d.monitor.Load(); m != nil {
		if line := m.recentError(); line != "" {
			return fmt.Errorf("the embedded NATS server in %s reports: %s", d.dir, line)
		}
	}
	return nil
}

// Run watches the store and restarts the server after a failure, until ctx is done. It calls changed whenever the result
// of Trouble or RecentError may have changed.
func (d *Disposable) Run(ctx context.Context, changed func()) {
	delay, restarted := firstDelay, time.Now()
	for {
		err := d.Check()
		changed()
		if err == nil {
			select {
			case <-ctx.Done():
				return
			case <-d.wake:
			case <-time.After(checkEvery):
			}
			continue
		}
		if time.Since(restarted) > stableAfter {
			delay = firstDelay
		}
		if !wait.Sleep(ctx, delay) {
			return
		}
		d.retry()
		delay, restarted = min(2*delay, maxDelay), time.Now()
	}
}

// Check tests the store now, and stops the server if the store has failed. It returns the same error as Trouble.
func (d *Disposable) Check() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.running != nil {
		if err := d.diagnose(); err != nil {
			d.fail(err)
		}
	}
	return d.Trouble()
}

func (d *Disposable) diagnose() error {
	failure, limitHit := d.monitor.Load().storeState()
	if failure != "" {
		return errors.New(failure)
	}
	if !d.store.inUse() {
		return errors.New("the store was deleted")
	}
	config := d.running.JetStreamConfig()
	if config == nil || !d.running.JetStreamEnabled() {
		return errors.New("the server has disabled JetStream")
	}
	// The server derives its size limit from the disk space that was free when it started, so it needs a restart to use space
	// that has been freed since.
	if limitHit && datadir.FreeBytes(d.dir) > 2*config.MaxStore {
		return errors.New("the store has reached a size limit that was set when the disk had less free space")
	}
	return d.store.probe(4096)
}

// Claim ensures that the store holds only messages of the given owner, and otherwise restarts the server with
// an empty store. If the store has no recorded owner, foreign is called with the metadata of each stream, and reports
// whether it belongs to another database.
func (d *Disposable) Claim(owner Owner, foreign func(metadata map[string]string) bool) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.running == nil {
		return d.Trouble()
	}
	if err := d.claim(owner, foreign); err != nil {
		d.fail(err)
	}
	return d.Trouble()
}

func (d *Disposable) claim(owner Owner, foreign func(map[string]string) bool) error {
	recorded, known, err := d.store.owner()
	if err != nil || known && recorded == owner {
		return err
	}
	streams, err := d.store.streams()
	if err != nil {
		return err
	}
	if known && recorded == (Owner{Database: owner.Database}) { // the store has no schemaFile
		return d.store.setOwner(owner)
	}
	if known || slices.ContainsFunc(streams, func(s storedStream) bool { return foreign(s.Metadata) }) {
		d.logDiscard(slog.LevelInfo, errors.New("the store belongs to another database, or predates a restore or failover of this database"))
		if err := d.restartEmpty(); err != nil {
			return err
		}
	}
	return d.store.setOwner(owner)
}

// Close stops the server and releases the data directory. The next start reuses the store unless it has failed.
func (d *Disposable) Close() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	var err error
	if d.running != nil {
		d.stop()
		if failure, _ := d.monitor.Load().storeState(); failure == "" && d.store.inUse() {
			err = d.store.markClosed()
		}
	}
	if err := errors.Join(err, d.unlock()); err != nil {
		return fmt.Errorf("nats server: stop: %w", err)
	}
	return nil
}
