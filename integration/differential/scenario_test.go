package differential

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jetboxhq/jetbox/internal/wait"
)

// action performs a user's operation on an installation, or waits for a condition.
type action func(context.Context, *installation) error

// step is one named step of a scenario.
type step struct {
	name string
	run  func(context.Context, pair) error
}

// inBoth returns a step that performs the action in both installations.
func inBoth(name string, do action) step {
	return step{name, func(ctx context.Context, p pair) error { return p.each(ctx, do) }}
}

// inDisturbed returns a step that performs the action only in the installation that loses its broker.
func inDisturbed(name string, do action) step {
	return step{"DISTURB: " + name, func(ctx context.Context, p pair) error { return do(ctx, p.disturbed) }}
}

// scenario is the sequence of steps that is generated from one seed.
type scenario struct {
	seed   uint64
	rounds []*round
	steps  []step
}

// roundsPerScenario is greater than one, so that a round also runs on the state that an earlier round has left behind.
const roundsPerScenario = 2

func newScenario(seed uint64) scenario {
	s := scenario{seed: seed, steps: []step{inBoth("install and start jetbox",
		inOrder(configure(allWorkloads()), install, start, send(messages{subject: "sql", count: 1, want: done}), awaitEnds))}}
	for number := 1; number <= roundsPerScenario; number++ {
		r := newRound(seed, number)
		s.rounds = append(s.rounds, r)
		s.steps = append(s.steps, r.steps()...)
	}
	// Compare once more after a graceful shutdown, which lets any duplicate that was still running finish.
	s.steps = append(s.steps, inBoth("stop jetbox", stop), compare(effectsAndCalls))
	return s
}

// describe lists the steps, and marks the step with the given index.
func (s scenario) describe(current int) string {
	var b strings.Builder
	for i, step := range s.steps {
		mark := ""
		if i == current {
			mark = "->"
		}
		fmt.Fprintf(&b, "%2s %3d. %s\n", mark, i+1, step.name)
	}
	return b.String()
}

// round runs some workloads in one situation, and loses the broker in one way.
type round struct {
	seed      uint64
	number    int
	situation situation
	loss      loss
	workloads []workload
	draws     int // how many numbers draw has returned
}

func newRound(seed uint64, number int) *round {
	r := &round{seed: seed, number: number}
	r.situation, r.loss = pick(r, situations), pick(r, losses)
	for _, w := range comparableWorkloads() {
		if r.hash(w.name)%3 > 0 {
			r.workloads = append(r.workloads, w)
		}
	}
	return r
}

func (r *round) steps() []step {
	crashes := r.loss.kills || r.situation.crashes
	title := fmt.Sprintf("ROUND %d: %s; the broker is lost by %s", r.number, r.situation.name, r.loss.name)
	return slices.Concat(
		[]step{inBoth(title, func(_ context.Context, in *installation) error {
			in.round, in.crashed[r.number] = r.number, crashes
			return nil
		})},
		r.phase("prepare", func(w workload) action { return w.prepare }),
		r.situation.steps(r),
		r.phase("finish", func(w workload) action { return w.finish }),
		r.maybeLoseBroker(),
		[]step{inBoth("wait until every message has ended", awaitEnds), compare(everything)},
	)
}

// startWorkloads returns the steps in which the workloads send their messages.
func (r *round) startWorkloads() []step {
	return r.phase("start", func(w workload) action { return w.begin() })
}

func (r *round) phase(name string, of func(workload) action) (steps []step) {
	for _, w := range r.workloads {
		if do := of(w); do != nil {
			steps = append(steps, inBoth(name+" "+w.name, do))
		}
	}
	return steps
}

// loseBroker returns a step that loses the broker after a random delay.
func (r *round) loseBroker() []step {
	delay := time.Duration(r.draw(1000)) * time.Millisecond
	return []step{inDisturbed(fmt.Sprintf("%s after %v", r.loss.name, delay), func(ctx context.Context, in *installation) error {
		if !wait.Sleep(ctx, delay) {
			return context.Cause(ctx)
		}
		return in.loseBroker(ctx, r.loss)
	})}
}

// maybeLoseBroker calls loseBroker with a probability of one in three, and otherwise returns no steps.
func (r *round) maybeLoseBroker() []step {
	if r.draw(3) > 0 {
		return nil
	}
	return r.loseBroker()
}

// draw returns the round's next random number below n.
func (r *round) draw(n uint64) uint64 {
	r.draws++
	return r.hash(fmt.Sprint("draw ", r.draws)) % n
}

// hash returns a pseudorandom number that depends only on the seed, the round and the name. Each random choice has its
// own name, so adding an entry to one list of options does not change the other choices that an existing seed makes.
func (r *round) hash(name string) uint64 {
	sum := sha256.Sum256(fmt.Appendf(nil, "%d/%d/%s", r.seed, r.number, name))
	return binary.BigEndian.Uint64(sum[:])
}

// pick chooses one entry of the list by rendezvous hashing.
func pick[T fmt.Stringer](r *round, list []T) T {
	return slices.MaxFunc(list, func(a, b T) int { return cmp.Compare(r.hash(a.String()), r.hash(b.String())) })
}

func names[T fmt.Stringer](list []T) (names []string) {
	for _, entry := range list {
		names = append(names, entry.String())
	}
	return names
}
