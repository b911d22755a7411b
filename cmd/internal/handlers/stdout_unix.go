//go:build unix

package handlers

import (
	"io"
	"os"
	"syscall"
)

// copyBuffered copies what is in the pipe now, without waiting for more. Unlike pipe.Read, it works after the deadline has passed.
func copyBuffered(out io.Writer, pipe *os.File) {
	raw, _ := pipe.SyscallConn() // neither this nor Control fails on an open file
	_ = raw.Control(func(fd uintptr) {
		buf := make([]byte, maxResult+1)
		if n, err := syscall.Read(int(fd), buf); err == nil { // it fails if the pipe is empty
			_, _ = out.Write(buf[:n]) // out is a buffer in memory
		}
	})
}
