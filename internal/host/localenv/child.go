//go:build unix

package localenv

import (
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/jetboxhq/jetbox/internal/host/process"
)

// stopServer requests a fast shutdown, and escalates to SIGQUIT and SIGKILL if that times out. Committed data survives all three.
func stopServer(p *process.Process) error {
	for _, s := range []struct {
		signal os.Signal
		wait   time.Duration
	}{{syscall.SIGINT, 20 * time.Second}, {syscall.SIGQUIT, 5 * time.Second}, {syscall.SIGKILL, 5 * time.Second}} {
		_ = p.Signal(s.signal) // ended already: the channel says so
		select {
		case <-p.Ended():
			return nil
		case <-time.After(s.wait):
		}
	}
	return errors.New("the process did not exit")
}

// serverUser says whom the server runs as, nil for us: Postgres refuses root. Data that exist stay their owner's.
func serverUser(data string) (*syscall.Credential, error) {
	if os.Geteuid() != 0 {
		return nil, nil
	}
	if info, err := os.Stat(data); err == nil {
		if st := info.Sys().(*syscall.Stat_t); st.Uid != 0 {
			return &syscall.Credential{Uid: st.Uid, Gid: st.Gid}, nil
		}
	}
	for _, name := range []string{"postgres", "nobody"} {
		if u, err := user.Lookup(name); err == nil {
			var c syscall.Credential
			_, err := fmt.Sscan(u.Uid+" "+u.Gid, &c.Uid, &c.Gid)
			return &c, err
		}
	}
	return nil, errors.New("Postgres cannot run as root, and there is no user named postgres or nobody to run it as")
}

// openPath lets to pass down to dir. It opens only dir and what is temporary: the rest is its owner's decision.
func openPath(to *syscall.Credential, dir string) error {
	temp, err := filepath.EvalSymlinks(os.TempDir())
	if err != nil {
		return fmt.Errorf("temporary directory: %w", err)
	}
	for d := dir; d != filepath.Dir(d); d = filepath.Dir(d) {
		info, err := os.Stat(d)
		if err != nil {
			return fmt.Errorf("data directory: %w", err)
		}
		switch {
		case passes(to, info):
		case d == dir, strings.HasPrefix(d, temp+string(filepath.Separator)):
			// To pass through, not to list.
			if err := os.Chmod(d, info.Mode().Perm()|0o011); err != nil {
				return fmt.Errorf("data directory: %w", err)
			}
		default:
			return fmt.Errorf("Postgres cannot run as root, and user %d has no permission to traverse %s to reach the data in %s: "+
				"choose another data directory, such as /var/lib/jetbox, or do not run as root", to.Uid, d, dir)
		}
	}
	return nil
}

func passes(who *syscall.Credential, info os.FileInfo) bool {
	st := info.Sys().(*syscall.Stat_t)
	switch perm := info.Mode().Perm(); {
	case st.Uid == who.Uid:
		return perm&0o100 != 0
	case st.Gid == who.Gid:
		return perm&0o010 != 0
	default:
		return perm&0o001 != 0
	}
}
