//go:build !linux

package handlers

import (
	"syscall"

	"github.com/jetboxhq/jetbox/internal/host/process"
)

func childAttr() *syscall.SysProcAttr { return process.Apart() }

// killOnExit does nothing, because only Linux supports it.
func killOnExit(int) (kill func()) { return func() {} }
