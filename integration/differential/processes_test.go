package differential

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jetboxhq/jetbox/internal/process"
)

// loss is a way to lose the broker.
type loss struct {
	name      string
	kills     bool // the leader gets SIGKILL instead of SIGTERM
	failsOver bool // a running standby takes over, instead of a newly started process
}

func (l loss) String() string { return l.name }

var losses = []loss{
	{name: "an orderly restart"},
	{name: "an orderly failover", failsOver: true},
	{name: "SIGKILL and a restart", kills: true},
	{name: "SIGKILL and a failover", kills: true, failsOver: true},
}

// loseBroker replaces the leader with a process that has an empty data directory.
func (in *installation) loseBroker(ctx context.Context, l loss) error {
	if l.failsOver && in.standby == nil {
		if err := startStandby(ctx, in); err != nil {
			return err
		}
	}
	end := in.leader.Stop
	if l.kills {
		end = in.leader.Kill
	}
	if err := end(); err != nil {
		return err
	}
	if in.standby == nil {
		return start(ctx, in)
	}
	in.leader, in.standby = in.standby, nil
	return in.awaitLeader(ctx)
}

// start starts jetbox, and waits until it is the leader.
func start(ctx context.Context, in *installation) error {
	if err := in.startProcess(ctx); err != nil {
		return err
	}
	return in.awaitLeader(ctx)
}

// stop shuts jetbox down gracefully. An exit code other than 0 is an error.
func stop(_ context.Context, in *installation) error {
	var errs []error
	for _, p := range []*up{in.standby, in.leader} {
		if p != nil {
			errs = append(errs, p.Stop())
		}
	}
	in.leader, in.standby = nil, nil
	return errors.Join(errs...)
}

// startStandby starts a second process, and waits until it has registered itself.
func startStandby(ctx context.Context, in *installation) (err error) {
	if in.standby, err = in.newProcess(ctx); err != nil {
		return err
	}
	return await("the standby to start", `SELECT EXISTS (SELECT FROM jetbox.daemon WHERE started_at > $1)`, in.standby.started)(ctx, in)
}

// leadsSQL checks that the newest process is running and provides the broker. If the relay is paused, it is enough that the
// process is running, because a paused relay does not become the leader.
const leadsSQL = `
SELECT EXISTS (SELECT FROM jetbox.daemon d WHERE d.started_at > $1 AND (
	d.name IN (SELECT owner FROM jetbox.broker) OR (SELECT paused_until > now() FROM jetbox.relay_lease)))`

func (in *installation) awaitLeader(ctx context.Context) error {
	return await("the new process to become the leader", leadsSQL, in.leader.started)(ctx, in)
}

// up is a jetbox up process.
type up struct {
	*process.Process
	started time.Time // the start time, according to the database's clock
}

// startProcess starts the next leader without waiting for it.
func (in *installation) startProcess(ctx context.Context) error {
	p, err := in.newProcess(ctx)
	if err == nil {
		in.leader = p
	}
	return err
}

// newProcess starts jetbox up. In the disturbed installation every process gets an empty data directory, whereas the
// undisturbed installation keeps using the same one.
func (in *installation) newProcess(ctx context.Context) (*up, error) {
	in.processes++
	name, data := fmt.Sprint("up-", in.processes), "data"
	if in.disturbed {
		data = name
	}
	p := &up{Process: &process.Process{
		Name: name, Executable: in.binary, Env: in.environment(), Log: in.path(name + ".log"),
		Args: []string{"up", "--data-dir", in.path(data), "--http-addr", "127.0.0.1:0"},
	}}
	if err := in.db.QueryRow(ctx, `SELECT clock_timestamp()`).Scan(&p.started); err != nil {
		return nil, err
	}
	if err := p.Start(); err != nil {
		return nil, err
	}
	return p, nil
}

// checkProcesses returns an error if a process has exited unexpectedly.
func (in *installation) checkProcesses() error {
	for _, p := range []*up{in.leader, in.standby} {
		if p == nil {
			continue
		}
		select {
		case <-p.Ended():
			return errors.Join(fmt.Errorf("jetbox exited unexpectedly:\n%s", p.Tail()), p.Err())
		default:
		}
	}
	return nil
}
