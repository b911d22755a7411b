package main

import (
	"fmt"
	"io"
	"strings"

	"github.com/alecthomas/kong"
)

// commandGroups lists the top-level commands as docs/reference.md does.
var commandGroups = []struct{ title, names string }{
	{"Running", "up relay worker api"},
	{"Setup", "migrate login token completion version"},
	{"Diagnosis", "status doctor health stats errors tail"},
	{"Jobs", "send list show cancel retry dead schedule listener pause resume"},
	{"Recovery", "replay stream subscription"},
	{"Trying it out", "demo bench"},
}

// help prints a command's flags and example, or the overview if no command is selected.
func help(options kong.HelpOptions, ctx *kong.Context) error {
	verb := ctx.Selected()
	if verb == nil {
		_, err := io.WriteString(ctx.Stdout, overview(ctx.Model))
		return err
	}
	if err := kong.DefaultHelpPrinter(options, ctx); err != nil || !verb.Tag.Has("example") {
		return err
	}
	_, err := fmt.Fprintf(ctx.Stdout, "\nExample:\n  %s\n", verb.Tag.Get("example"))
	return err
}

// overview lists each top-level command with the first sentence of its help.
func overview(app *kong.Application) string {
	summaries := map[string]string{}
	for _, c := range app.Children {
		summaries[c.Name], _, _ = strings.Cut(c.Help+" ", ". ")
	}
	var text strings.Builder
	fmt.Fprintf(&text, "Usage: jetbox <command> [flags]\n\n%s\n", app.Help)
	for _, group := range commandGroups {
		fmt.Fprintf(&text, "\n%s\n", group.title)
		for name := range strings.FieldsSeq(group.names) {
			fmt.Fprintf(&text, "  %-13s %s\n", name, summaries[name])
		}
	}
	return text.String() + "\nRun \"jetbox <command> --help\" for its subcommands, flags and an example.\n"
}
