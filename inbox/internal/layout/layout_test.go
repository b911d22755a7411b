package layout

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jetboxhq/jetbox/internal/job/wildcard"
)

// running returns the declaration of a running worker whose configuration has the given version. A consumer such as w-bulk belongs to
// the program w.
func running(version int, consumer, filters, handled string) Declaration {
	program, _, _ := strings.Cut(consumer, "-")
	return Declaration{
		Consumer: consumer, Program: program, Filters: strings.Fields(filters), Handled: strings.Fields(handled), Scope: []string{"j.>"},
		Since: time.Unix(int64(version), 0), AckWait: time.Duration(version) * time.Second, Live: true,
	}
}

func stopped(d Declaration) Declaration {
	d.Live = false
	return d
}

func fallback(d Declaration) Declaration {
	d.Fallback = true
	return d
}

func TestDerive_GivesEachSubjectOfAWorkQueueToAConsumerThatHandlesIt(t *testing.T) {
	t.Parallel()
	old := running(1, "w", "j.>", "j.a j.b")
	for name, tt := range map[string]struct {
		ds      []Declaration
		overdue []string
		want    map[string]string
	}{
		"a single worker gets what it asks for": {ds: []Declaration{old}, want: map[string]string{"w": "j.>"}},
		"a handler moves to a new queue": {
			ds:   []Declaration{old, running(2, "w", "j.a", "j.a"), running(2, "w-bulk", "j.b", "j.b")},
			want: map[string]string{"w": "j.a", "w-bulk": "j.b"},
		},
		"a removed handler keeps its subject while it is running": {
			ds:   []Declaration{running(1, "w", "j.a j.b", "j.a j.b"), running(2, "w", "j.a", "j.a")},
			want: map[string]string{"w": "j.a j.b"},
		},
		"a queue is removed": {
			ds:   []Declaration{running(1, "w", "j.a", "j.a"), running(1, "w-bulk", "j.b", "j.b"), running(2, "w", "j.>", "j.a j.b")},
			want: map[string]string{"w": "j.>", "w-bulk": ""},
		},
		"a running worker comes before a newer one that has stopped": {
			ds: []Declaration{old, stopped(running(2, "new", "j.b", "j.b"))}, want: map[string]string{"w": "j.>"},
		},
		"a stopped program keeps its subjects": {
			ds: []Declaration{running(2, "w", "j.>", "j.a"), stopped(running(1, "go", "j.b", "j.b"))}, want: map[string]string{"w": "j.a"},
		},
		"a worker without a configuration takes nothing away": {
			ds:   []Declaration{stopped(running(1, "w-bulk", "j.b", "j.b")), fallback(running(2, "w", "j.>", "j.echo j.b"))},
			want: map[string]string{"w": "j.echo"},
		},
		"another program does not break up a wildcard": {
			ds:   []Declaration{running(1, "w", "j.>", "j.>"), running(2, "go", "j.b", "j.b")},
			want: map[string]string{"w": "j.>", "go": ""},
		},
		"an overdue subject goes to one consumer": {
			ds: []Declaration{running(1, "w", "j.a", "j.a"), running(1, "w-bulk", "j.b", "j.b")}, overdue: []string{"j.typo", "other.x"},
			want: map[string]string{"w": "j.a j.typo", "w-bulk": "j.b"},
		},
	} {
		for consumer, want := range tt.want {
			if got := strings.Join(Derive(consumer, tt.ds, tt.overdue, true).Filters, " "); got != want {
				t.Errorf("%s: %s has %q, want %q", name, consumer, got, want)
			}
		}
	}
}

func TestDerive_LetsTheConsumersOfOtherStreamsOverlap(t *testing.T) {
	t.Parallel()
	ds := []Declaration{running(1, "w", "j.a", "j.a"), running(2, "w", "j.b", "j.b"), running(3, "other", "j.>", "j.>")}
	if got, want := Derive("w", ds, nil, false), (Consumer{[]string{"j.a", "j.b"}, 2 * time.Second}); !got.Equal(want) {
		t.Errorf("Derive = %v, want %v", got, want)
	}
}

func TestDerive_NeverOverlapsWhateverTheOrderOfTheDeclarations(t *testing.T) {
	t.Parallel()
	r := rand.New(rand.NewPCG(1, 1))
	subjects, consumers := []string{"j.a", "j.b", "j.c.x", "j.c.*", "j.*", "j.>"}, []string{"w", "w-x", "w-y", "go"}
	for range 2000 {
		var ds []Declaration
		for version := range 1 + r.IntN(5) {
			handled := subjects[r.IntN(len(subjects))]
			d := running(version, consumers[r.IntN(len(consumers))], []string{handled, "j.>"}[r.IntN(2)], handled)
			d.Live, d.Fallback = r.IntN(4) > 0, r.IntN(6) == 0
			ds = append(ds, d)
		}
		reversed := slices.Clone(ds)
		slices.Reverse(reversed)
		var taken []string
		for _, name := range consumers {
			c := Derive(name, ds, nil, true)
			if !c.Equal(Derive(name, reversed, nil, true)) || len(c.Filters) > 0 && len(taken) > 0 && wildcard.Overlap(taken, c.Filters) {
				t.Fatalf("%s has %v beside %v, for %s", name, c.Filters, taken, fmt.Sprint(ds))
			}
			taken = append(taken, c.Filters...)
		}
	}
}

func TestWidest_LeavesFiltersThatDoNotOverlap(t *testing.T) {
	t.Parallel()
	got := Widest([]string{"a.b", "a.>", "c", "c", "d.*", "d.e", "a.b.c"})
	if want := []string{"a.>", "c", "d.*"}; !slices.Equal(got, want) {
		t.Errorf("widest = %v, want %v", got, want)
	}
}
