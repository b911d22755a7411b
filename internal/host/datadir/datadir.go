// Package datadir manages the data directory of a server that this process runs. The directory stores the server's data, port
// and password.
package datadir

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"syscall"

	"github.com/gofrs/flock"
)

// Open creates dir if it does not exist, and returns its absolute path with symbolic links resolved.
func Open(dir string) (string, error) {
	dir, err := filepath.Abs(dir)
	if err == nil {
		err = os.MkdirAll(dir, 0o700)
	}
	if err != nil {
		return "", fmt.Errorf("data directory: %w", err)
	}
	return filepath.EvalSymlinks(dir)
}

// IsUnwritable reports whether err is caused by missing permissions or a read-only file system.
func IsUnwritable(err error) bool {
	return errors.Is(err, os.ErrPermission) || errors.Is(err, syscall.EROFS)
}

// ErrInUse means that another process is using the directory.
var ErrInUse = errors.New("another process is using")

// Lock locks the file at path until unlock is called or the process exits. It is safe to call unlock twice.
func Lock(path string) (unlock func() error, err error) {
	f := flock.New(path)
	free, err := f.TryLock()
	if err != nil {
		return nil, fmt.Errorf("lock the data directory: %w", err)
	}
	if !free {
		return nil, fmt.Errorf("%w %s", ErrInUse, filepath.Dir(path))
	}
	return f.Unlock, nil
}

// KeepPassword returns the password stored in path, generating one if necessary. A password is needed because other
// users of this machine can connect to the loopback interface.
func KeepPassword(path string) (string, error) {
	password, err := os.ReadFile(path)
	if len(password) == 0 && (err == nil || errors.Is(err, os.ErrNotExist)) {
		password = []byte(rand.Text())
		err = os.WriteFile(path, password, 0o600)
	}
	if err != nil {
		return "", fmt.Errorf("read or create the password file: %w", err)
	}
	return string(password), nil
}

// A server's port is stored next to its data, so that a connection command that a user has saved still works after a
// restart.

// LastPort returns the port in file, or 0 if there is none, or if another process has taken it.
func LastPort(ctx context.Context, file string) int {
	last, _ := os.ReadFile(file) // the file does not exist before the first start
	if len(last) == 0 {
		return 0
	}
	port, _ := FreePort(ctx, string(last)) // returns 0 if the port is taken
	return port
}

// NotePort writes port into file.
func NotePort(file string, port int) error {
	if err := os.WriteFile(file, []byte(strconv.Itoa(port)), 0o600); err != nil {
		return fmt.Errorf("save the port number: %w", err)
	}
	return nil
}

// FreePort returns port if it is free on the loopback interface. If port is 0, it returns any free port.
func FreePort(ctx context.Context, port string) (int, error) {
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort("127.0.0.1", port))
	if err != nil {
		return 0, fmt.Errorf("find a free port: %w", err)
	}
	return l.Addr().(*net.TCPAddr).Port, l.Close()
}
