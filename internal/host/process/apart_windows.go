package process

import "syscall"

// Apart keeps Ctrl-C from a child: we stop it in our own order.
func Apart() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{CreationFlags: syscall.CREATE_NEW_PROCESS_GROUP}
}
