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
// A process that cmd has left behind may keep the pipe open, so finish waits for only about a second. It waits in many short steps,
// because a single timeout, such as cmd.WaitDelay, can expire while this process is stalled, and the unread result would be lost.
func startAndCopyStdout(cmd *exec.Cmd) (finish func(), err error) {
	r, w, err := os.Pipe()
	if err != nil {
		return nil, fmt.Errorf("create a pipe: %w", err)
	}
	out, copied := cmd.Stdout, make(chan struct{})
	go func() {
		defer close(copied)
		_, _ = io.Copy(out, r) // fails if finish closes the pipe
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
		_ = r.Close()
		<-copied
	}, err
}
