package main

import (
	"fmt"
	"strings"
	"testing"
)

// skipped returns the events of a test that logs the messages and is then skipped.
func skipped(test string, messages ...string) string {
	var events strings.Builder
	for _, message := range messages {
		fmt.Fprintf(&events, `{"Action":"output","Package":"p","Test":%q,"Output":%q}`, test, "    a_test.go:12: "+message+"\n")
	}
	fmt.Fprintf(&events, `{"Action":"output","Package":"p","Test":%q,"Output":"--- SKIP: %[1]s (0.00s)\n"}`, test)
	return events.String() + fmt.Sprintf(`{"Action":"skip","Package":"p","Test":%q}`, test)
}

func TestRun_FailsUnlessASkippedTestNeedsTheInternetDockerOrDotnet(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		events, listed, failure string
	}{
		"permitted reasons": {
			events: skipped("TestA", "needs Docker") + skipped("TestB/c", "starting", "needs .NET") + skipped("TestD", "needs the internet: no route"),
			listed: "p TestA: needs Docker\np TestB/c: needs .NET\np TestD: needs the internet: no route\n",
		},
		"a missing program":       {skipped("TestA", "no curl") + skipped("TestB", "needs Docker"), "p TestA: no curl\np TestB: needs Docker\n", "TestA was skipped (no curl)"},
		"no reason":               {skipped("TestA"), "p TestA: \n", "TestA was skipped"},
		"a tool":                  {events: skipped("TestPicture", "not a check: make picture runs it")},
		"a package without tests": {events: `{"Action":"skip","Package":"p"}`},
		"truncated results":       {events: `{"Action":"sk`, failure: "read the test results"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var out strings.Builder
			err := run(strings.NewReader(c.events), &out)
			if out.String() != c.listed || (err == nil) != (c.failure == "") || !strings.Contains(fmt.Sprint(err), c.failure) {
				t.Errorf("run = %q, %v, want %q and the error %q", out.String(), err, c.listed, c.failure)
			}
		})
	}
}
