package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/prometheus/procfs"
)

// usage is a reading of the resource counters.
type usage struct {
	at            time.Time
	postgres, own float64 // CPU seconds
	wal           float64 // bytes
}

// readUsage reads CPU times from /proc, so it needs Linux.
func readUsage(ctx context.Context, db *pgxpool.Pool) (usage, error) {
	u := usage{at: time.Now()}
	var backend int
	if err := db.QueryRow(ctx, `SELECT pg_backend_pid(), (pg_current_wal_lsn() - '0/0')::float8`).Scan(&backend, &u.wal); err != nil {
		return u, err
	}
	processes, err := procfs.AllProcs()
	if err != nil {
		return u, fmt.Errorf("read CPU times, which is possible only on Linux: %w", err)
	}
	stats := map[int]procfs.ProcStat{}
	for _, p := range processes {
		// Stat fails if the process has just exited.
		if stat, err := p.Stat(); err == nil {
			stats[p.PID] = stat
		}
	}
	postmaster := stats[stats[backend].PPID]
	const ticksPerSecond = 100
	u.own, u.postgres = stats[os.Getpid()].CPUTime(), postmaster.CPUTime()+float64(postmaster.CUTime+postmaster.CSTime)/ticksPerSecond
	for _, stat := range stats {
		if stat.PPID == postmaster.PID {
			u.postgres += stat.CPUTime()
		}
	}
	return u, nil
}
