package handlers

import (
	"os/exec"
	"time"
)

// stopGroup kills the command. The processes that it has started keep running, because Windows has no signal that reaches them.
func stopGroup(cmd *exec.Cmd, _ time.Duration) {
	_ = cmd.Process.Kill() // an error means that the command has already ended
}
