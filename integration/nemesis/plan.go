package main

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// fault is one entry of a plan.
type fault struct {
	At     time.Duration // since the faults began
	For    time.Duration // from its injection to its end
	Kind   string
	Target string // what it strikes, and what no other fault strikes meanwhile
}

func (f fault) String() string {
	return fmt.Sprintf("%6.2fs +%4.2fs  %-16s %s", f.At.Seconds(), f.For.Seconds(), f.Kind, f.Target)
}

// plan is everything about a run that chance decides: a function of the seed
// and the duration alone. The scheduling of the machine is not in it.
type plan struct {
	Seed      uint64
	Servers   int  // of NATS: 1 or 3; 0: three jetbox up have theirs inside
	SyncEach  bool // NATS syncs each message
	WorkQueue bool // else the stream keeps everything, and its order can be judged
	Clock     bool // Postgres has a clock that can be shifted

	Moves        string // how the database moves: none, sync, async or restore
	AfterStandby bool   // the relay publishes only what the standby has
	Faults       []fault
}

const (
	// overlap is how many faults may be in force at once.
	overlap  = 3
	longest  = 4 * time.Second
	shortest = 100 * time.Millisecond
)

// newPlan moves the database in the given way, or if that is empty as chance decides. With up, the processes are three
// jetbox up, without a NATS apart.
func newPlan(seed uint64, duration time.Duration, way string, up bool) plan {
	r := rand.New(rand.NewPCG(seed, 1))
	p := plan{Seed: seed, Servers: 1, SyncEach: r.IntN(2) == 0, WorkQueue: r.IntN(2) == 0}
	if r.IntN(3) == 0 {
		p.Servers, p.SyncEach = 3, false
	}
	if up {
		p.Servers, p.SyncEach, p.WorkQueue = 0, false, true
	}
	p.Clock = r.IntN(4) == 0
	p.Moves = cmp.Or(way, moves[r.IntN(len(moves))])
	p.AfterStandby = r.IntN(2) == 0 && slices.Contains(failovers, p.Moves)
	kinds := p.kinds()
	for range 3 { // or a short run would have none of them
		kinds = append(kinds, p.movingKinds()...)
	}
	if up { // these two are long and share their target, so many of them do not fit into the plan
		kinds = append(kinds, "pause", "retention")
	}
	for at := time.Duration(0); at < duration; at += between(r, shortest, 1500*time.Millisecond) {
		kind := kinds[r.IntN(len(kinds))]
		targets := p.targets(kind)
		f := fault{At: at, For: between(r, shortest, cmp.Or(faults[kind].longest, longest)), Kind: kind, Target: targets[r.IntN(len(targets))]}
		f.For = min(f.For, duration-at)
		if p.fits(f) {
			p.Faults = append(p.Faults, f)
		}
	}
	return p
}

// eachFault is one fault of every kind, one after the other. Three servers have
// only those that they make different.
func eachFault(servers int, workQueue bool) plan {
	p := plan{Servers: servers, WorkQueue: workQueue, Clock: servers == 1}
	for _, kind := range p.kinds() {
		if on := faults[kind].on; servers > 1 && on != aServer && on != theStream {
			continue
		}
		p.Faults = append(p.Faults, fault{For: cmp.Or(faults[kind].longest, time.Second), Kind: kind, Target: p.targets(kind)[0]})
	}
	return p
}

// eachMove is a plan of every way to move the database, one after another.
func eachMove(way string) plan {
	p := plan{Servers: 1, SyncEach: true, WorkQueue: true, Moves: way}
	for _, kind := range p.movingKinds() {
		p.Faults = append(p.Faults, fault{For: 2 * time.Second, Kind: kind, Target: "postgres"})
	}
	return p
}

func (p plan) movingKinds() []string {
	return slices.DeleteFunc(p.kinds(), func(kind string) bool { return faults[kind].moves == nil })
}

// withoutClock is the plan for a machine on which no clock can be shifted.
func (p plan) withoutClock() plan {
	p.Clock = false
	p.Faults = slices.DeleteFunc(slices.Clone(p.Faults), shiftsClock)
	return p
}

func shiftsClock(f fault) bool { return faults[f.Kind].on == theClock }

// kinds are the names of the faults that a lab of this shape can have, sorted.
func (p plan) kinds() []string {
	var names []string
	for name, k := range faults {
		if len(p.targets(name)) > 0 && (k.servers == 0 || k.servers == p.Servers) && (p.WorkQueue || !k.unorders) && (p.Clock || k.on != theClock) &&
			(k.moves == nil || slices.Contains(k.moves, p.Moves)) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// targets are what a kind of fault can strike; none if the lab has nothing of this sort.
func (p plan) targets(kind string) []string {
	switch faults[kind].on {
	case aDaemon:
		return p.daemonNames()
	case anUp:
		return p.daemonsThat("up")
	case aRelay:
		return p.daemonsThat("relay", "up")
	case aServer:
		return p.serverNames()
	case aLink:
		return p.linkNames()
	case aPostgresLink:
		var names []string
		for _, d := range p.daemonsThat("worker", "api", "up") {
			names = append(names, link(d, "postgres"))
		}
		return names
	case thePostgres:
		return []string{"postgres"}
	case theClock:
		return []string{"clock"}
	case theFile:
		return []string{"stream"} // whose name it has
	case theTeam:
		if p.hasTeam() {
			return []string{"team"}
		}
	case theConsumer:
		if p.Servers == 0 {
			return []string{"consumer"}
		}
	case theStream:
		if p.Servers > 0 {
			return []string{"stream"}
		}
	}
	return nil
}

// fits reports whether f leaves its target to an earlier fault, and strikes
// beside at most two others.
func (p plan) fits(f fault) bool {
	beside := 0
	for _, g := range p.Faults {
		if g.At+g.For < f.At || f.At+f.For < g.At {
			continue
		}
		beside++
		if g.Target == f.Target {
			return false
		}
	}
	return beside < overlap
}

func (p plan) serverNames() []string {
	names := make([]string, p.Servers)
	for i := range names {
		names[i] = fmt.Sprintf("nats-%d", i+1)
	}
	return names
}

func (p plan) linkNames() []string {
	names := p.routeNames()
	for _, d := range p.daemonNames() {
		for _, server := range append([]string{"postgres"}, p.serverNames()...) {
			names = append(names, link(d, server))
		}
	}
	return append(names, link("producers", "postgres"))
}

// routeNames are the ways between the servers of a cluster.
func (p plan) routeNames() []string {
	var names []string
	for _, from := range p.serverNames() {
		for _, to := range p.serverNames() {
			if from != to {
				names = append(names, link(from, to))
			}
		}
	}
	return names
}

// link names the way from a process to a server.
func link(from, to string) string { return from + "→" + to }

func (p plan) daemonNames() []string {
	if p.Servers == 0 {
		return []string{"up-1", "up-2", "up-3"}
	}
	return []string{"relay-1", "relay-2", "worker-1", "worker-2", "api"}
}

// daemonsThat are the processes of these commands.
func (p plan) daemonsThat(commands ...string) []string {
	return slices.DeleteFunc(p.daemonNames(), func(name string) bool {
		command, _, _ := strings.Cut(name, "-")
		return !slices.Contains(commands, command)
	})
}

func between(r *rand.Rand, low, high time.Duration) time.Duration {
	return low + time.Duration(r.Int64N(int64(high-low)))
}
