package integration_test

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// skippedTests matches the summary that unittest or node --test prints when a test did not run, or was allowed to fail.
var skippedTests = regexp.MustCompile(`(?m)^(OK \(|ℹ (skipped|todo) [1-9])`)

// runSuite runs tests that are written in TypeScript or Python. It fails if any of them is skipped, because go test would not report that.
func runSuite(t *testing.T, dir string, env []string, command ...string) {
	t.Helper()
	if out := mustExecute(t, dir, env, command...); skippedTests.MatchString(out) {
		t.Errorf("%s skipped a test: remove the skip, and install what the test needs in .ci/install\n%s", strings.Join(command, " "), out)
	}
}

func TestSuites_ReportSkippedTestsInTheExpectedFormat(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	needPython(t)
	for _, command := range [][]string{
		{"node", "--test-reporter=spec", "-e", `require('node:test').skip('example')`},
		{python, "-c", "import unittest\nclass Example(unittest.TestCase):\n def test(self): self.skipTest('')\nunittest.main()"},
	} {
		if out := mustExecute(t, t.TempDir(), nil, command...); !skippedTests.MatchString(out) {
			t.Errorf("runSuite would overlook the test that %s skipped:\n%s", command[0], out)
		}
	}
}

func TestSuites_IncludeEveryTestOfThePackages(t *testing.T) {
	t.Parallel()
	discovered := regexp.MustCompile(`^(node/test/[^/]+\.ts|python/tests/(test_|djangoshop/test)[^/]*)$`)
	function := regexp.MustCompile(`(?m)^(async )?def test_`)
	files := strings.Fields(mustExecute(t, "../packages", nil, "git", "ls-files", "--cached", "--others", "--exclude-standard",
		"*.test.*", "*/test_*.py", "*_test.py", "*/tests.py"))
	if len(files) == 0 {
		t.Fatal("found no tests in packages")
	}
	for _, file := range files {
		text, err := os.ReadFile(filepath.Join("../packages", file))
		if err != nil {
			t.Fatal(err)
		}
		if !discovered.MatchString(file) {
			t.Errorf("packages/%s would never run: move it to node/test/NAME.test.ts or python/tests/test_NAME.py", file)
		}
		if function.Match(text) {
			t.Errorf("packages/%s has a test function that unittest would ignore: make it a method of a TestCase", file)
		}
	}
}
