package main

import (
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// A file size limit makes every write fail, which simulates a full disk.
func TestUp_ExplainsAFullDiskAndContinuesWhenItHasRoom(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	f := newUps(t)
	up := f.start("a")
	limitFiles := func(size uint64) {
		if err := unix.Prlimit(up.Process.Pid, unix.RLIMIT_FSIZE, &unix.Rlimit{Cur: size, Max: unix.RLIM_INFINITY}, nil); err != nil {
			t.Fatal(err)
		}
	}
	const sendSQL = `INSERT INTO jetbox.outbox (subject, payload) SELECT 'jobs.plain', json_build_object('n', n) FROM generate_series($1::int, $2::int) n`
	done := func() int { return one[int](t, f.db, `SELECT count(*) FROM done WHERE subject = 'jobs.plain'`) }
	execute(t, f.db, sendSQL, 1, 10)
	testenv.Eventually(t, "the first effects", func() bool { return done() == 10 })

	limitFiles(0)
	execute(t, f.db, sendSQL, 11, 20)
	testenv.Eventually(t, "the cause in status", func() bool {
		_, stdout, _ := invoke(t, vars{"DATABASE_URL": dsn(f.db.Config().ConnConfig)}, "status")
		return strings.Contains(stdout, "file too large")
	})
	if log := up.Stderr.(*output).String(); !strings.Contains(log, "file too large") {
		t.Errorf("log = %s, want the cause", log)
	}

	limitFiles(unix.RLIM_INFINITY)
	testenv.Eventually(t, "all effects", func() bool { return done() >= 20 })
	if n := one[int](t, f.db, `SELECT count(DISTINCT n) FROM done WHERE subject = 'jobs.plain'`); n != 20 || done() != 20 {
		t.Errorf("%d effects of %d messages, want 20 of 20", done(), n)
	}
}
