package main

import (
	"slices"
	"strings"
	"testing"

	"github.com/alecthomas/kong"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func parser(t *testing.T) *kong.Kong {
	t.Helper()
	p, err := newParser(t.Context(), console{stdout: &output{}, stderr: &output{}}, func(int) {})
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// split cuts a command line as a shell does, as far as examples need it.
func split(line string) []string {
	quoted := false
	list := strings.FieldsFunc(line, func(r rune) bool {
		if r == '\'' {
			quoted = !quoted
		}
		return r == ' ' && !quoted
	})
	for i := range list {
		list[i] = strings.Trim(list[i], "'")
	}
	return list
}

func TestHelp_OfEachVerbHasAnExampleThatParses(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	verbs := parser(t).Model.Leaves(true)
	if len(verbs) < 25 {
		t.Errorf("%d verbs, want all", len(verbs))
	}
	for _, verb := range verbs {
		path := split(verb.Path())
		code, stdout, stderr := invoke(t, nil, append(path, "--help")...)
		_, example, found := strings.Cut(stdout, "\nExample:\n  ")
		if code != exitOK || !found || verb.Help == "" {
			t.Errorf("jetbox %v --help = %d %s, want an example", path, code, stderr)
			continue
		}
		args := split(strings.TrimSpace(example))
		if _, err := parser(t).Parse(args[1:]); err != nil || args[0] != "jetbox" || !slices.Equal(args[1:1+len(path)], path) {
			t.Errorf("the example of jetbox %v is %v: %v", path, args, err)
		}
	}
}

func TestHelp_IsACommandToo(t *testing.T) {
	t.Parallel()
	for _, args := range [][]string{{"help"}, {"help", "dead", "list"}} {
		_, want, _ := invoke(t, nil, append(args[1:len(args):len(args)], "--help")...)
		if code, stdout, stderr := invoke(t, nil, args...); code != exitOK || stdout != want || want == "" {
			t.Errorf("jetbox %v = %d %q %q, want %q", args, code, stdout, stderr, want)
		}
	}
}

func TestCompletion_KnowsVerbsFlagsAndWords(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	for line, want := range map[string]string{
		"jetbox re":             "relay retry replay resume",
		"jetbox comp":           "completion",
		"jetbox dead ":          "list show redrive discard",
		"jetbox pause ":         "subject consumer relay",
		"jetbox replay --si":    "--since",
		"jetbox send --he":      "--help --header",
		"jetbox dead list --li": "--limit",
		"jetbox nothing x":      "",
	} {
		code, stdout, stderr := invoke(t, vars{"COMP_LINE": line}, "complete", "jetbox", "--x", "y")
		if got := strings.Join(strings.Fields(stdout), " "); code != exitOK || got != want {
			t.Errorf("%q completes to %q (%d %s), want %q", line, got, code, stderr, want)
		}
	}
	for _, shell := range []string{"bash", "zsh", "fish"} {
		if code, stdout, _ := invoke(t, nil, "completion", shell); code != exitOK || !strings.Contains(stdout, "jetbox complete") {
			t.Errorf("completion %s = %d %q, want a line for it", shell, code, stdout)
		}
	}
}

func TestHelp_ListsEveryCommandInTheGroupsOfTheReferenceOnOneScreen(t *testing.T) {
	t.Parallel()
	_, text, _ := invoke(t, nil, "--help")
	if lines := strings.Split(strings.TrimSpace(text), "\n"); len(lines) > 50 || slices.ContainsFunc(lines, func(l string) bool { return len(l) > 80 }) {
		t.Errorf("the help exceeds 50 lines of 80 characters:\n%s", text)
	}
	for _, c := range parser(t).Model.Children {
		if strings.Contains(text, "\n  "+c.Name+" ") == c.Hidden {
			t.Errorf("commandGroups must list %s unless it is hidden", c.Name)
		}
	}
	for _, group := range commandGroups {
		if row := "| `jetbox " + strings.ReplaceAll(group.names, " ", "`, `jetbox ") + "` |"; !strings.Contains(readPage(t, "docs/reference.md"), row) {
			t.Errorf("docs/reference.md lacks the group %s", row)
		}
	}
}
