//go:build unix

package handlers

import (
	"os/exec"
	"syscall"
	"time"
)

// stopGroup ends the command and the processes that it has started. They get SIGTERM, and SIGKILL if any of them is still running
// after grace. Errors are ignored, because they mean that the group no longer exists.
func stopGroup(cmd *exec.Cmd, grace time.Duration) {
	group := -cmd.Process.Pid
	if grace > 0 {
		_ = syscall.Kill(group, syscall.SIGTERM)
	}
	for until := time.Now().Add(grace); time.Now().Before(until) && syscall.Kill(group, 0) == nil; {
		time.Sleep(10 * time.Millisecond)
	}
	_ = syscall.Kill(group, syscall.SIGKILL)
}
