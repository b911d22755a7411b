package main

import (
	"errors"
	"log/slog"
	"runtime/debug"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

// limitMemory makes the garbage collector work harder as the process approaches its container's memory limit.
func (s *settings) limitMemory() {
	container, err := memlimit.FromCgroup()
	if err != nil && !errors.Is(err, memlimit.ErrNoLimit) {
		s.log.Debug("could not read the container's memory limit", slog.Any("error", err))
	}
	if limit := s.memoryLimit(container); limit > 0 {
		debug.SetMemoryLimit(limit)
		s.log.Debug("set Go's memory limit from the container's", slog.Int64("bytes", limit))
	}
}

// memoryLimit returns this process's share of the container's memory, or zero if Go's limit should stay as it is.
func (s *settings) memoryLimit(container uint64) int64 {
	switch {
	case s.env["GOMEMLIMIT"] != "":
		return 0
	case s.pipe != nil: // the parent process runs the handlers in the same container
		return int64(container / 2)
	}
	return int64(container / 10 * 8)
}
