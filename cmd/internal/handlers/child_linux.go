package handlers

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// childAttr makes a process group, and ends the command when we are killed: its message will be delivered again.
func childAttr() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}

// killOnExit makes the kernel kill a process group when this process dies or calls kill. Pdeathsig reaches only the command
// itself, so its children would keep running alongside the retry. killOnExit creates a pipe, each end of which signals the group when the
// other end is closed. It is only a safeguard, so the command also runs if the system does not support this.
func killOnExit(group int) (kill func()) {
	var ends [2]int
	if unix.Pipe2(ends[:], unix.O_CLOEXEC) != nil {
		return func() {}
	}
	for _, fd := range ends {
		for _, setting := range [][2]int{{unix.F_SETOWN, -group}, {unix.F_SETSIG, int(unix.SIGKILL)}, {unix.F_SETFL, unix.O_ASYNC}} {
			if _, err := unix.FcntlInt(uintptr(fd), setting[0], setting[1]); err != nil {
				break
			}
		}
	}
	return func() { _, _ = unix.Close(ends[0]), unix.Close(ends[1]) }
}
