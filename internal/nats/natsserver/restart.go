package natsserver

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strconv"

	"github.com/jetboxhq/jetbox/internal/host/datadir"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// This file starts and stops the server of a Disposable. Except for retry, its methods expect the caller to hold d.mu, or
// to be the only user of d.

// firstStart keeps the existing store if it is intact.
func (d *Disposable) firstStart() error {
	// Check the port before discarding anything, because a port that is in use is no reason to discard the store.
	port, err := d.freePort()
	if err != nil {
		return err
	}
	if d.store.inUse() {
		// After a crash, files can be damaged in ways that the server does not notice. The work queues are therefore dropped,
		// and the relay republishes their messages.
		err = d.store.dropWorkQueues()
	}
	if err == nil {
		err = d.start()
	}
	if err == nil || errors.Is(err, fs.ErrPermission) {
		return err
	}
	d.logDiscard(slog.LevelWarn, err)
	if err := d.restartEmpty(); err != nil {
		d.options.Port = port
		d.fail(err)
	}
	return nil
}

// freePort returns the configured port if it is free, or any free port if none is configured.
func (d *Disposable) freePort() (int, error) {
	address := net.JoinHostPort(d.options.Host, strconv.Itoa(max(d.options.Port, 0)))
	l, err := new(net.ListenConfig).Listen(context.Background(), "tcp", address)
	if err != nil {
		return 0, err
	}
	return l.Addr().(*net.TCPAddr).Port, l.Close()
}

// fail stops the server, so that its clients notice immediately. Run restarts it.
func (d *Disposable) fail(cause error) {
	err := fmt.Errorf("the embedded NATS server is stopped because its store in %s has failed: %w", d.dir, cause)
	if before := d.trouble.Swap(&err); before == nil {
		d.log.LogAttrs(context.Background(), slog.LevelError,
			"the store of the embedded NATS server has failed. This process cannot be the leader until the server has restarted with an empty store",
			slog.String("dir", d.dir), slog.Any("error", cause))
	}
	d.stop()
	wait.Signal(d.wake)
}

// retry tries once to start a failed server.
func (d *Disposable) retry() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.restartEmpty(); err != nil {
		d.fail(err)
		return
	}
	d.trouble.Store(nil)
	d.log.LogAttrs(context.Background(), slog.LevelInfo, "the embedded NATS server has restarted with an empty store", slog.String("dir", d.dir))
}

func (d *Disposable) logDiscard(level slog.Level, reason error) {
	d.log.LogAttrs(context.Background(), level, "discarding the store of the embedded NATS server. Unfinished jobs are published again from Postgres",
		slog.String("dir", d.dir), slog.Any("reason", reason))
}

func (d *Disposable) restartEmpty() error {
	d.stop()
	if err := d.relock(); err != nil {
		return err
	}
	if err := d.store.discard(); err != nil {
		return err
	}
	return d.start()
}

// relock takes the lock again, because the data directory may have been deleted together with the lock file. If another
// process has taken the directory since, the store is no longer ours to discard.
func (d *Disposable) relock() error {
	if err := errors.Join(d.unlock(), os.MkdirAll(d.dir, 0o700)); err != nil {
		return err
	}
	unlock, err := datadir.Lock(filepath.Join(d.dir, lockFile))
	if err == nil {
		d.unlock = unlock
	}
	return err
}

// start returns an error if the store cannot be written, or if the server cannot load all of it.
func (d *Disposable) start() error {
	if err := d.prepare(); err != nil {
		return err
	}
	m := &monitor{log: d.log, failed: func() { wait.Signal(d.wake) }}
	running, err := run(d.options, m.write)
	if err != nil {
		return err
	}
	m.markStarted()
	port := running.Addr().(*net.TCPAddr).Port
	if failure, _ := m.storeState(); failure != "" {
		err = errors.New(failure)
	} else {
		err = datadir.NotePort(filepath.Join(d.dir, portFile), port)
	}
	if err != nil {
		shutdown(running)
		return err
	}
	if d.options.Port != port {
		// The port changes only at the first start, before any caller can read it.
		d.options.Port = port
	}
	d.running = running
	d.monitor.Store(m)
	return nil
}

func (d *Disposable) prepare() error {
	if err := os.MkdirAll(string(d.store), 0o700); err != nil {
		return err
	}
	if err := d.store.probe(minRoom); err != nil {
		return err
	}
	if d.restore != nil {
		if err := d.restore(); err != nil {
			return err
		}
	}
	return d.store.markInUse()
}

func (d *Disposable) stop() {
	if d.running != nil {
		shutdown(d.running)
		d.running = nil
	}
}
