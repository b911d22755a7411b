//go:build linux || darwin

package datadir

import "syscall"

// FreeBytes returns how much space is available on the file system of dir, or 0 if that is unknown.
func FreeBytes(dir string) int64 {
	var stat syscall.Statfs_t
	if syscall.Statfs(dir, &stat) != nil {
		return 0
	}
	return int64(stat.Bavail) * int64(stat.Bsize)
}
