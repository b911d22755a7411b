package daemon

import (
	"os"
	"os/signal"
	"syscall"
)

// Outlive keeps two signals from terminating the process: SIGPIPE, which is raised when the reader of the log has exited, and
// SIGHUP, which is often sent to make daemons reload their configuration. Log output without a reader is discarded.
//
// It handles the signals instead of ignoring them, because child processes would inherit ignored signals.
func Outlive() {
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE, syscall.SIGHUP)
}
