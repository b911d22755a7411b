package main

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/alecthomas/kong"
)

type completionCommand struct {
	Shell string `arg:"" enum:"bash,zsh,fish" help:"bash, zsh or fish."`
}

// Run prints a line that has the shell ask this binary: so the answers are never those of another version.
func (c completionCommand) Run(w console) error {
	line := map[string]string{
		"bash": "complete -o default -C 'jetbox complete' jetbox",
		"zsh":  "autoload -U +X bashcompinit && bashcompinit && complete -o default -C 'jetbox complete' jetbox",
		"fish": "complete -c jetbox -a '(COMP_LINE=(commandline -cp) jetbox complete)'",
	}[c.Shell]
	_, err := fmt.Fprintln(w.stdout, line)
	return err
}

// completeCommand is called by the shell with what is typed so far in COMP_LINE.
type completeCommand struct {
	Words []string `arg:"" optional:"" passthrough:"" help:"The arguments that bash passes. They are ignored."`
}

func (completeCommand) Run(ctx *kong.Context, w console) error {
	words := completions(ctx.Model.Node, newEnvironment(w.environ)["COMP_LINE"])
	_, err := io.WriteString(w.stdout, strings.Join(append(words, ""), "\n"))
	return err
}

func completions(verb *kong.Node, line string) []string {
	words := strings.Split(line, " ")
	last := words[len(words)-1]
	for _, word := range words[:len(words)-1] {
		if i := slices.IndexFunc(verb.Children, func(n *kong.Node) bool { return n.Name == word }); i >= 0 {
			verb = verb.Children[i]
		}
	}
	var candidates []string
	for _, child := range verb.Children {
		if !child.Hidden {
			candidates = append(candidates, child.Name)
		}
	}
	for _, arg := range verb.Positional {
		if arg.Enum != "" {
			candidates = append(candidates, arg.EnumSlice()...)
		}
	}
	for _, flag := range slices.Concat(verb.AllFlags(true)...) {
		if last != "" { // who has typed nothing yet is not shown all flags
			candidates = append(candidates, "--"+flag.Name)
		}
	}
	return slices.DeleteFunc(candidates, func(c string) bool { return !strings.HasPrefix(c, last) })
}
