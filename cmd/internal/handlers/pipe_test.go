//go:build unix

package handlers

import (
	"errors"
	"io"
	"os"
	"syscall"
	"testing"
	"time"
)

// inheritedSocket returns both ends of a socket in blocking mode, as a child process inherits it.
func inheritedSocket(t *testing.T) (child, parent *os.File) {
	t.Helper()
	fds, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
	if err != nil {
		t.Fatal(err)
	}
	child, parent = os.NewFile(uintptr(fds[0]), "child"), os.NewFile(uintptr(fds[1]), "parent")
	t.Cleanup(func() { _, _ = child.Close(), parent.Close() })
	return child, parent
}

func TestPipe_WaitsForRepliesInThePoller(t *testing.T) {
	child, parent := inheritedSocket(t)
	in, err := polled(child, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	file := in.(*os.File)
	defer func() { _ = file.Close() }()
	if err := file.SetReadDeadline(time.Time{}); err != nil { // only a file in the poller has deadlines
		t.Fatal(err)
	}
	if _, err := parent.WriteString("reply"); errors.Join(err, parent.Close()) != nil {
		t.Fatal("could not send the reply:", err)
	}
	if got, err := io.ReadAll(in); string(got) != "reply" || err != nil {
		t.Errorf("read %q, %v", got, err)
	}
}

func TestPipe_KeepsASocketBlockingIfItAlsoCarriesTheJobs(t *testing.T) {
	child, _ := inheritedSocket(t)
	if in, err := polled(child, child); in != child || err != nil {
		t.Errorf("got another reader, or the error %v", err)
	}
}
