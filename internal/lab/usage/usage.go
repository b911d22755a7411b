// Package usage reads how much CPU time and how many statements Postgres has spent, for benchmarks.
package usage

import (
	"context"
	"fmt"
	"time"

	"github.com/prometheus/procfs"

	"github.com/jetboxhq/jetbox/internal/database"
)

// CountStatements is the setting that a Postgres server needs for Statements.
const CountStatements = "shared_preload_libraries=pg_stat_statements"

// statementsSQL leaves out BEGIN and COMMIT, because Postgres 14 and 15 do not count them if they are prepared.
const statementsSQL = `
SELECT coalesce(sum(calls), 0)::float8 FROM pg_stat_statements
WHERE dbid = (SELECT oid FROM pg_database WHERE datname = current_database()) AND toplevel
	AND query !~* '^(begin|commit)|pg_stat_statements|pg_backend_pid..$'`

// Statements returns how many statements clients have sent to db's database, except for BEGIN, COMMIT and those of this package.
func Statements(ctx context.Context, db database.DB) (n float64, err error) {
	if _, err = db.Exec(ctx, `CREATE EXTENSION IF NOT EXISTS pg_stat_statements`); err == nil {
		err = db.QueryRow(ctx, statementsSQL).Scan(&n)
	}
	if err != nil {
		return 0, fmt.Errorf("count statements, which needs a superuser and a server with %s: %w", CountStatements, err)
	}
	return n, nil
}

// PostgresCPU returns the CPU time of all past and present processes of db's server. It is zero unless the server runs on
// this machine, under Linux, and outside a container.
func PostgresCPU(ctx context.Context, db database.DB) (time.Duration, error) {
	var pid int
	if err := db.QueryRow(ctx, `SELECT pg_backend_pid()`).Scan(&pid); err != nil {
		return 0, fmt.Errorf("find the processes of Postgres: %w", err)
	}
	backend := stat(pid)
	if backend.Comm != "postgres" {
		return 0, nil
	}
	processes, err := procfs.AllProcs()
	if err != nil {
		return 0, fmt.Errorf("find the processes of Postgres: %w", err)
	}
	postmaster := stat(backend.PPID)
	total := ticks(postmaster) + postmaster.CUTime + postmaster.CSTime
	for _, p := range processes {
		if s := stat(p.PID); s.PPID == postmaster.PID {
			total += ticks(s)
		}
	}
	return time.Duration(total) * tick, nil
}

// CPU returns the CPU time of a running process. It is zero on systems other than Linux.
func CPU(pid int) time.Duration { return time.Duration(ticks(stat(pid))) * tick }

// tick is the unit of the times in /proc.
const tick = 10 * time.Millisecond

func ticks(s procfs.ProcStat) int { return int(s.UTime + s.STime) }

// stat returns the zero value if the process has exited, or if the system has no /proc.
func stat(pid int) (s procfs.ProcStat) {
	if p, err := procfs.NewProc(pid); err == nil {
		s, _ = p.Stat()
	}
	return s
}
