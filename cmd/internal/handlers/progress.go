package handlers

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"iter"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/job/progress"
)

// hearProgress passes a pipe to cmd as file descriptor 3, and treats each line written to it as a progress report or a cursor. The
// caller calls quiet after cmd has exited, which stops the reading. On Windows it does nothing, because extra file descriptors are
// not supported there.
func hearProgress(ctx context.Context, cmd *exec.Cmd) (quiet func(), err error) {
	if runtime.GOOS == "windows" {
		return func() {}, nil
	}
	r, w, err := os.Pipe()
	if err != nil {
		return nil, fmt.Errorf("open a pipe for progress reports: %w", err)
	}
	cmd.ExtraFiles = []*os.File{w}
	var hearing sync.WaitGroup
	hearing.Go(func() {
		for line := range lines(draining(r)) {
			cursor, isCursor := strings.CutPrefix(line, "cursor=")
			if !isCursor {
				percent, note := readProgress(line)
				inbox.Progress(ctx, percent, note)
			} else if progress.IsCursor(cursor) { // otherwise the next attempt continues from the previous cursor
				inbox.KeepCursor(ctx, cursor)
			}
		}
	})
	return func() {
		_ = w.Close()
		_ = r.SetReadDeadline(time.Now().Add(time.Second)) // a process that has left the process group may keep the pipe open
		hearing.Wait()
		_ = r.Close()
	}, nil
}

// maxLine is the maximum length of a line. It is large enough for the longest cursor.
const maxLine = 4096

// lines returns the non-empty lines of r until a read fails. A carriage return also ends a line, as it does in a progress bar.
// Lines that are longer than maxLine are skipped.
func lines(r io.Reader) iter.Seq[string] {
	return func(yield func(string) bool) {
		var line []byte
		for in := bufio.NewReader(r); ; {
			c, err := in.ReadByte()
			if err == nil && c != '\n' && c != '\r' {
				if len(line) <= maxLine {
					line = append(line, c)
				}
				continue
			}
			if len(line) > 0 && len(line) <= maxLine && !yield(string(line)) || err != nil {
				return
			}
			line = line[:0]
		}
	}
}

// readProgress parses lines such as "40 rendering page 12", "40 %" or "rendering page 12".
func readProgress(line string) (percent float64, note string) {
	line = strings.TrimSpace(line)
	number, rest, _ := strings.Cut(line, " ")
	percent, err := strconv.ParseFloat(strings.TrimSuffix(number, "%"), 64)
	if err != nil || !(percent >= 0 && percent <= 100) { // written this way to reject NaN too
		return -1, line
	}
	return percent, strings.TrimSpace(strings.TrimPrefix(strings.TrimSpace(rest), "%"))
}
