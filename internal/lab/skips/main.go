// Command skips reads the output of go test -json, and prints the tests that were skipped. It fails if a skipped test does not
// need the internet, Docker or .NET, so that a missing prerequisite cannot be mistaken for success.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"
)

// notACheck is the prefix of the skip reason for test functions that are really tools, such as benchmarks, and run only on request.
const notACheck = "not a check"

var (
	permitted = regexp.MustCompile(`^needs (the internet|Docker|\.NET)`)
	logged    = regexp.MustCompile(`^\s+\S+\.go:\d+: (.*)`)
)

func main() {
	if err := run(os.Stdin, os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(results io.Reader, out io.Writer) error {
	reasons := map[string]string{} // the last message that each test has logged
	var forbidden []error
	for events := json.NewDecoder(results); ; {
		var event struct{ Action, Package, Test, Output string }
		if err := events.Decode(&event); errors.Is(err, io.EOF) {
			return errors.Join(forbidden...)
		} else if err != nil {
			return fmt.Errorf("read the test results: %w", err)
		}
		name := event.Package + " " + event.Test
		if m := logged.FindStringSubmatch(event.Output); m != nil {
			reasons[name] = m[1]
		}
		if event.Action != "skip" || event.Test == "" || strings.HasPrefix(reasons[name], notACheck) {
			continue
		}
		if _, err := fmt.Fprintf(out, "%s: %s\n", name, reasons[name]); err != nil {
			return err
		}
		if !permitted.MatchString(reasons[name]) {
			forbidden = append(forbidden, fmt.Errorf("%s was skipped (%s), but CI may skip only tests that need the internet, Docker or .NET: "+
				"provide what it needs in .ci/install", name, reasons[name]))
		}
	}
}
