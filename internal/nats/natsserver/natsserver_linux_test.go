package natsserver

import (
	"os"
	"strconv"
	"syscall"
	"testing"
	"time"
)

// A child process has a copy of every socket between fork and exec. The test holds such a copy itself.
func TestServer_RestartsWhileAChildProcessHoldsItsSocket(t *testing.T) {
	t.Parallel()
	n := start(t)
	fd, err := syscall.Dup(listeningSocket(t, n.Port()))
	must(t, err)
	time.AfterFunc(portTimeout/4, func() { _ = syscall.Close(fd) }) // if this fails, so does the restart
	restart(t, n, func() {})
}

// listeningSocket returns the file descriptor with which this process listens on port.
func listeningSocket(t *testing.T, port int) int {
	t.Helper()
	files, err := os.ReadDir("/proc/self/fd")
	must(t, err)
	for _, file := range files {
		fd, err := strconv.Atoi(file.Name())
		must(t, err)
		name, _ := syscall.Getsockname(fd) // nil if fd is not a socket
		if addr, ok := name.(*syscall.SockaddrInet4); ok && addr.Port == port {
			return fd
		}
	}
	t.Fatalf("no socket listens on port %d", port)
	return 0
}
