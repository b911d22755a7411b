//go:build !linux && !darwin

package datadir

// FreeBytes returns 0, because the available space is unknown on this system.
func FreeBytes(string) int64 { return 0 }
