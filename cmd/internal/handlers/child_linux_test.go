package handlers

import (
	"io"
	"os/exec"
	"testing"
)

func TestKillOnExit_KillsTheChildrenOfACommandWhenThePipeIsClosed(t *testing.T) {
	t.Parallel()
	cmd := exec.CommandContext(t.Context(), "sh", "-c", "(echo; sleep 30; echo survived) & wait")
	cmd.SysProcAttr = childAttr()
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	kill := killOnExit(cmd.Process.Pid)
	if _, err := out.Read(make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	kill()
	if rest, err := io.ReadAll(out); cmd.Wait() == nil || err != nil || len(rest) > 0 {
		t.Errorf("the child printed %q (%v), want it to be killed", rest, err)
	}
}
