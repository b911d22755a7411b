//go:build unix

package handlers

import (
	"bytes"
	"errors"
	"io"
	"os"
	"syscall"
)

// draining returns a reader that reads from pipe until the read deadline passes, and then returns any data left in the pipe,
// followed by EOF. A plain Read fails after the deadline, so a stalled thread would lose the data that it had not read yet.
func draining(pipe *os.File) io.Reader { return &drainingReader{pipe: pipe} }

type drainingReader struct {
	pipe *os.File
	rest io.Reader // nil until the deadline has passed
}

func (r *drainingReader) Read(p []byte) (int, error) {
	if r.rest != nil {
		return r.rest.Read(p)
	}
	if n, err := r.pipe.Read(p); !errors.Is(err, os.ErrDeadlineExceeded) {
		return n, err
	}
	raw, err := r.pipe.SyscallConn()
	if err != nil {
		return 0, err
	}
	err = raw.Control(func(fd uintptr) {
		buf := make([]byte, maxResult+1)
		n, _ := syscall.Read(int(fd), buf) // does not block, and returns -1 if the pipe is empty
		r.rest = bytes.NewReader(buf[:max(n, 0)])
	})
	if err != nil {
		return 0, err
	}
	return r.rest.Read(p)
}
