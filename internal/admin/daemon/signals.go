package daemon

import (
	"os"
	"os/signal"
	"syscall"
)

// Outlive has the process survive, until its end, two signals that would cut off the work of a daemon: SIGPIPE, which comes
// when the reader of its log has ended, and SIGHUP, which tells other daemons to read their files again. A write to a log
// without a reader then fails, and is dropped.
//
// The commands that the process starts do not inherit this, as they would if the signals were ignored.
func Outlive() {
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE, syscall.SIGHUP)
}
