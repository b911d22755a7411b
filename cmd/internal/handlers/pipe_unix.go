//go:build unix

package handlers

import (
	"fmt"
	"io"
	"os"
	"syscall"
)

// polled returns a reader for in that waits in Go's network poller, if in is a pipe or a socket. Standard input otherwise blocks a thread
// for each reply, and the scheduler has to notice that and hand its work to another thread.
func polled(in io.Reader, out io.Writer) (io.Reader, error) {
	file, ok := in.(*os.File)
	if !ok {
		return in, nil
	}
	info, err := file.Stat()
	if err != nil || info.Mode()&(os.ModeNamedPipe|os.ModeSocket) == 0 {
		return in, err
	}
	if other, ok := out.(*os.File); ok { // if one socket serves both directions, writes would fail instead of waiting for the parent
		if otherInfo, err := other.Stat(); err != nil || os.SameFile(info, otherInfo) {
			return in, err
		}
	}
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	fd, err := syscall.Dup(int(file.Fd()))
	if err != nil {
		return nil, fmt.Errorf("dup: %w", err)
	}
	syscall.CloseOnExec(fd)
	err = syscall.SetNonblock(fd, true)
	return os.NewFile(uintptr(fd), file.Name()), err
}
