//go:build unix

package handlers

import (
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/internal/host/process"
)

// stalledWriter behaves like a thread that gets no CPU time after its first read.
type stalledWriter struct {
	stdin *os.File // closing it lets the command continue
	got   string
}

func (w *stalledWriter) Write(p []byte) (int, error) {
	if w.got == "" {
		w.stdin.Close()
		time.Sleep(2 * time.Second) // longer than the one-second wait in startAndCopyStdout
	}
	w.got += string(p)
	return len(p), nil
}

func TestStdout_IsCompleteEvenIfTheReaderStalls(t *testing.T) {
	t.Parallel()
	for name, last := range map[string]string{"the pipe is closed": "", "a child keeps the pipe open": "sleep 600 &"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r, w, err := os.Pipe()
			if err != nil {
				t.Fatal(err)
			}
			defer r.Close()
			out := &stalledWriter{stdin: w}
			cmd := exec.CommandContext(t.Context(), "sh", "-c", "printf one; read line; printf two; "+last)
			cmd.Stdin, cmd.Stdout, cmd.SysProcAttr = r, out, process.Apart()
			if err := new(Exec).run(t.Context(), cmd); err != nil || out.got != "onetwo" {
				t.Errorf("stdout = %q, %v, want onetwo", out.got, err)
			}
		})
	}
}
