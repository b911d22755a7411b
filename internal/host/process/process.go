// Package process runs programs that can be killed, frozen and started again, for the private Postgres, the demo, benchmarks and tests.
package process

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"time"
)

// Process is one program, started and ended many times.
type Process struct {
	Name       string
	Executable string
	Args       []string
	Env        []string
	Log        string               // file that takes stdout and stderr of every start
	Dir        string               // the working directory; empty means the current one
	Attr       *syscall.SysProcAttr // nil means Apart

	cmd   *exec.Cmd
	ended chan struct{} // closed when the process has ended
	err   error         // how, once ended is closed
	cpu   time.Duration
}

// Start starts the process, or starts it again.
func (p *Process) Start() error {
	log, err := os.OpenFile(p.Log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("%s: open the log file: %w", p.Name, err)
	}
	defer log.Close()
	cmd := exec.Command(p.Executable, p.Args...)
	cmd.Env, cmd.Stdout, cmd.Stderr = p.Env, log, log
	cmd.Dir, cmd.SysProcAttr = p.Dir, cmp.Or(p.Attr, Apart())
	started, ended := make(chan error), make(chan struct{})
	go func() { // waited for by Kill or Stop
		runtime.LockOSThread() // Linux sends Pdeathsig when the thread that started the process exits
		defer runtime.UnlockOSThread()
		defer close(ended)
		err := cmd.Start()
		if started <- err; err == nil {
			p.err = cmd.Wait()
		}
	}()
	if err := <-started; err != nil {
		return fmt.Errorf("%s: start: %w", p.Name, err)
	}
	p.cmd, p.ended = cmd, ended
	return nil
}

// Ended is closed when the process has ended, on our request or by itself. Err and Stop then tell how.
func (p *Process) Ended() <-chan struct{} { return p.ended }

// Err is how the process ended, once Ended is closed.
func (p *Process) Err() error { return p.err }

// PID is the ID of the running process.
func (p *Process) PID() int { return p.cmd.Process.Pid }

// Signal sends sig, such as SIGSTOP and SIGCONT.
func (p *Process) Signal(sig os.Signal) error {
	if err := p.cmd.Process.Signal(sig); err != nil {
		return fmt.Errorf("%s: %v: %w", p.Name, sig, err)
	}
	return nil
}

// Kill is SIGKILL: the process gets no chance to do anything more.
func (p *Process) Kill() error {
	if err := p.Signal(os.Kill); err != nil {
		return err
	}
	_ = p.reap() // killed, as was asked
	return nil
}

// reap waits for the end of the process, and returns how it ended.
func (p *Process) reap() error {
	<-p.ended
	p.cpu = p.cmd.ProcessState.UserTime() + p.cmd.ProcessState.SystemTime()
	p.cmd = nil
	if p.err != nil {
		return fmt.Errorf("%s: %w", p.Name, p.err)
	}
	return nil
}

// Stop asks the process to end and waits for it. A bad end is an error; a process that is not running is none.
func (p *Process) Stop() error {
	if p.cmd == nil {
		return nil
	}
	_ = p.cmd.Process.Signal(syscall.SIGTERM) // an end that came first is seen below
	select {
	case <-p.ended:
		if how, ok := p.cmd.ProcessState.Sys().(syscall.WaitStatus); ok && how.Signal() == syscall.SIGTERM {
			_ = p.reap() // it had only begun to start
			return nil
		}
		return p.reap()
	case <-time.After(30 * time.Second):
		return errors.Join(fmt.Errorf("%s did not stop", p.Name), p.Kill())
	}
}

// CPU is the processors' time of the latest run, once Stop or Kill has ended it.
func (p *Process) CPU() time.Duration { return p.cpu }

// Tail is the end of the process's log.
func (p *Process) Tail() string {
	text, err := os.ReadFile(p.Log)
	if err != nil {
		return err.Error()
	}
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	return fmt.Sprintf("--- %s\n%s\n", p.Name, strings.Join(lines[max(0, len(lines)-8):], "\n"))
}
