package handlers

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"time"
)

// startAndCopyStdout starts cmd, and copies its output to cmd.Stdout. The caller must call finish after cmd has exited.
//
// A background process started by cmd may keep the pipe open, so finish waits for only about a second. It then drains the remaining
// output from the pipe, whereas cmd.WaitDelay would discard that output. Because the pipe is not drained on Windows, the wait is split
// into many short intervals, so that a single stall of this process cannot use up the whole timeout.
func startAndCopyStdout(cmd *exec.Cmd) (finish func(), err error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, fmt.Errorf("create a pipe: %w", err)
	}
	out, copied := cmd.Stdout, make(chan struct{})
	go func() {
		defer close(copied)
		_, _ = io.Copy(out, draining(r)) // fails if finish closes the pipe
		_ = r.Close()
	}()
	cmd.Stdout = w
	err = cmd.Start()
	_ = w.Close() // the command has its own copy
	return func() {
		for range 20 {
			select {
			case <-copied:
				return
			case <-time.After(50 * time.Millisecond):
			}
		}
		if r.SetReadDeadline(time.Now()) != nil { // pipes have no deadlines on Windows
			_ = r.Close()
		}
		<-copied
	}, err
}
