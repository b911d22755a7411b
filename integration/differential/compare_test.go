package differential

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
)

// observer returns one aspect of an installation as lines of text. The order of the lines does not matter.
type observer func(context.Context, *installation) ([]string, error)

// view selects the aspects of an installation that a comparison covers.
type view struct {
	name      string
	observers []observer // checked in this order, until one of them finds a difference
}

var (
	effectsAndCalls = view{"effects, order, dead letters and calls", []observer{observeEffects, observeOrder, observeDeadLetters, observeCalls}}
	// whileWaiting is the view that is compared while the workloads' messages cannot run.
	whileWaiting = view{"the state while messages are waiting", append(slices.Clone(effectsAndCalls.observers), observePause)}
	everything   = view{"everything", append(slices.Clone(effectsAndCalls.observers), observeMessages, observeStatus)}
)

// compare returns a step that waits until both installations look the same. It has to wait because losing the broker may cause
// a delay. A difference that is caused by a duplicate or a lost message is permanent, and is reported when the step times out.
func compare(v view) step {
	return step{"COMPARE " + v.name, func(ctx context.Context, p pair) error {
		var last []string
		err := poll(ctx, "the installations to agree", func() (bool, error) {
			if err := errors.Join(p.undisturbed.checkProcesses(), p.disturbed.checkProcesses()); err != nil {
				return false, err
			}
			for _, observe := range v.observers {
				found, err := p.differences(ctx, observe)
				if err != nil {
					return false, err
				}
				if len(found) > 0 {
					last = found
					return false, nil
				}
			}
			return true, nil
		})
		if err != nil {
			return fmt.Errorf("%w\n%s", err, excerpt(last))
		}
		return nil
	}}
}

// describeMessages lists the messages whose status differs between the installations. It is used in failure reports.
func (p pair) describeMessages(ctx context.Context) string {
	found, err := p.differences(ctx, observeMessages)
	switch {
	case err != nil:
		return fmt.Sprint("The messages could not be compared: ", err)
	case len(found) == 0:
		return "Every message has the same status in both installations."
	}
	return "Messages whose status differs:\n" + excerpt(found)
}

func (p pair) differences(ctx context.Context, observe observer) ([]string, error) {
	var mu sync.Mutex
	seen := map[*installation][]string{}
	err := p.each(ctx, func(ctx context.Context, in *installation) error {
		lines, err := observe(ctx, in)
		mu.Lock()
		defer mu.Unlock()
		seen[in] = lines
		return err
	})
	return difference(seen[p.undisturbed], seen[p.disturbed]), err
}

// unsettled marks a line that counts as a difference even if both installations have it, such as a line about an unreachable
// broker.
const unsettled = "NOT SETTLED: "

// difference describes each line that does not occur equally often in both lists.
func difference(undisturbed, disturbed []string) (lines []string) {
	counts := map[string][2]int{}
	for side, list := range [][]string{undisturbed, disturbed} {
		for _, line := range list {
			n := counts[line]
			n[side]++
			counts[line] = n
		}
	}
	for _, line := range slices.Sorted(maps.Keys(counts)) {
		if n := counts[line]; n[0] != n[1] || strings.HasPrefix(line, unsettled) {
			lines = append(lines, fmt.Sprintf("undisturbed %d, disturbed %d: %s", n[0], n[1], line))
		}
	}
	return lines
}

// excerpt formats the beginning and the end of a long list.
func excerpt(lines []string) string {
	const half = 15
	if left := len(lines) - 2*half; left > 0 {
		lines = slices.Concat(lines[:half], []string{fmt.Sprintf("... and %d more ...", left)}, lines[half+left:])
	}
	return "  " + strings.Join(lines, "\n  ")
}

func TestDifference_ShowsLostDuplicatedAndUnsettledLines(t *testing.T) {
	t.Parallel()
	got := difference([]string{"same", "lost", "twice", unsettled + "busy"}, []string{"twice", unsettled + "busy", "twice", "same"})
	want := []string{
		"undisturbed 1, disturbed 1: NOT SETTLED: busy",
		"undisturbed 1, disturbed 0: lost",
		"undisturbed 1, disturbed 2: twice",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
