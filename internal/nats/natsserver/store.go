package natsserver

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/nats-io/nats-server/v2/server"
)

// store is the directory in which a Disposable keeps its streams. In addition to the files of NATS, it holds the files
// below.
type store string

const (
	ownerFile  = "jetbox.owner"  // holds Owner.Database
	schemaFile = "jetbox.schema" // holds Owner.Schema; missing in a store that was last used with schema 290 or earlier
	inUseFile  = "jetbox.inuse"  // exists while the server runs, and so remains after a crash
	probeFile  = "jetbox.probe"  // is written and removed to test the disk
)

func (s store) path(name string) string { return filepath.Join(string(s), name) }

// discard removes the store with all its streams.
func (s store) discard() error { return os.RemoveAll(string(s)) }

// probe returns an error unless a file of the given size can be written.
func (s store) probe(size int) error {
	if err := os.WriteFile(s.path(probeFile), make([]byte, size), 0o600); err != nil {
		_ = os.Remove(s.path(probeFile)) // the file may not exist, and the failed write is the error that matters
		return err
	}
	return os.Remove(s.path(probeFile))
}

// markInUse creates the in-use marker file, and syncs it so that it survives a power failure.
func (s store) markInUse() error {
	file, err := os.OpenFile(s.path(inUseFile), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(file.Sync(), file.Close())
}

func (s store) markClosed() error { return os.Remove(s.path(inUseFile)) }

// inUse reports whether the marker of a running server exists.
func (s store) inUse() bool {
	_, err := os.Stat(s.path(inUseFile))
	return err == nil
}

// Owner identifies the database whose messages a store holds.
type Owner struct {
	Database string
	Schema   string // changes when a dump is restored into the same database
}

// owner returns the database that the store belongs to. If no owner is recorded, known is false.
func (s store) owner() (owner Owner, known bool, err error) {
	if owner.Database, known, err = s.read(ownerFile); err == nil {
		owner.Schema, _, err = s.read(schemaFile)
	}
	return owner, known, err
}

func (s store) read(name string) (text string, exists bool, err error) {
	data, err := os.ReadFile(s.path(name))
	if errors.Is(err, fs.ErrNotExist) {
		return "", false, nil
	}
	return string(data), true, err
}

func (s store) setOwner(owner Owner) error {
	return errors.Join(os.WriteFile(s.path(ownerFile), []byte(owner.Database), 0o600), os.WriteFile(s.path(schemaFile), []byte(owner.Schema), 0o600))
}

// storedStream is a stream as its files describe it.
type storedStream struct {
	dir       string
	Retention server.RetentionPolicy `json:"retention"`
	Metadata  map[string]string      `json:"metadata"`
}

// streams lists the streams on disk, and returns an error if the configuration of any stream is unreadable.
func (s store) streams() ([]storedStream, error) {
	// Skip hidden directories, because the server renames a stream's directory to a hidden name before it deletes the files.
	dirs, err := fs.Glob(os.DirFS(string(s)), server.JetStreamStoreDir+"/*/streams/[^.]*")
	if err != nil {
		return nil, err
	}
	list := make([]storedStream, len(dirs))
	for i, dir := range dirs {
		list[i].dir = s.path(filepath.FromSlash(dir))
		text, err := os.ReadFile(filepath.Join(list[i].dir, server.JetStreamMetaFile))
		if err == nil {
			err = json.Unmarshal(text, &list[i])
		}
		if err != nil {
			return nil, fmt.Errorf("read the configuration of stream %s: %w", filepath.Base(dir), err)
		}
	}
	return list, nil
}

// dropWorkQueues removes the work queues and keeps the streams whose history other programs may read.
func (s store) dropWorkQueues() error {
	list, err := s.streams()
	for _, stream := range list {
		if stream.Retention == server.WorkQueuePolicy {
			err = errors.Join(err, os.RemoveAll(stream.dir))
		}
	}
	return err
}
