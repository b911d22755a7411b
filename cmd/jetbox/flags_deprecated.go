package main

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"github.com/jetboxhq/jetbox/cmd/internal/config"
)

// Names that released versions had. The help leaves them out, and each says what to write in its place.

// deprecatedFlags named a consumer to compare the relay's messages with. The relay compares them with all inboxes.
type deprecatedFlags struct {
	ConfirmConsumer string `hidden:"" help:"Deprecated: this flag has no effect."`
}

// warn names the settings that change nothing.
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

// today returns args as they are written today. The second word of pause and resume could be last, or left out.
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
