package main

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"github.com/jetboxhq/jetbox/cmd/internal/config"
)

// This file supports flags and syntax from earlier releases. They are hidden from the help, and using them prints a warning
// that says what to change.

// deprecatedFlags holds a flag that used to select the consumer whose inbox the relay checks for lost messages. The flag has no
// effect, because the relay checks the inboxes of all consumers.
type deprecatedFlags struct {
	ConfirmConsumer string `hidden:"" help:"Deprecated: this flag has no effect."`
}

// warn logs a warning for each deprecated setting that is in use.
func (f deprecatedFlags) warn(log *slog.Logger, env environment, file config.File) {
	for name, value := range map[string]string{
		"--confirm-consumer": f.ConfirmConsumer, "JETBOX_CONFIRM_CONSUMER": env["JETBOX_CONFIRM_CONSUMER"],
		"relay.confirm_consumer": file.Relay.ConfirmConsumer, "relay.confirm_stream": file.Relay.ConfirmStream,
	} {
		if value != "" {
			log.Warn("deprecated setting has no effect: remove it", slog.String("setting", name))
		}
	}
}

// today rewrites the deprecated syntax of the pause and resume commands to the current syntax. In the deprecated
// syntax, the word "relay" or "consumer" comes after the flags, or is omitted.
func today(args []string, w console) []string {
	if len(args) == 0 || args[0] != "pause" && args[0] != "resume" || len(args) > 1 && !strings.HasPrefix(args[1], "-") ||
		slices.Contains(args, "--help") || slices.Contains(args, "-h") {
		return args
	}
	what, flags := "consumer", args[1:]
	if last := len(flags) - 1; last > 0 && (flags[last] == "relay" || flags[last] == "consumer") &&
		flags[last-1] != "--consumer" && flags[last-1] != "--stream" {
		what, flags = flags[last], flags[:last]
	}
	_, _ = fmt.Fprintf(w.stderr, "this syntax is deprecated: use jetbox %s %s\n", args[0], what)
	return slices.Concat([]string{args[0], what}, flags)
}
