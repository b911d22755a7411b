package main

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/cmd/internal/config"
)

// Under --stdio, jetbox inherits the environment of an application, in which a variable without the prefix JETBOX_ may mean something else.

// withoutForeignVariables removes the inherited variables whose values are not valid for jetbox. It returns the remaining environment, and
// the problem with each variable that it has removed. The variables in deliberate were set for jetbox, and always stay.
func (c upCommand) withoutForeignVariables(w console, file config.File, deliberate []string) (environ []string, problems []string) {
	// Variables that depend on each other are removed together.
	prefixes := []string{"OTEL_"}
	if !c.natsFlags.named(newEnvironment(w.environ)) { // otherwise they secure the connection to a server that is in use
		prefixes = append(prefixes, "NATS_")
	}
	for _, name := range settable {
		if !strings.HasPrefix(name, "JETBOX_") && !strings.HasPrefix(name, "NATS_") {
			prefixes = append(prefixes, name+"=")
		}
	}
	for _, prefix := range prefixes {
		without := w
		without.environ = slices.DeleteFunc(slices.Clone(w.environ), func(line string) bool {
			name, _, _ := strings.Cut(line, "=")
			return strings.HasPrefix(line, prefix) && !slices.Contains(deliberate, name)
		})
		if len(without.environ) == len(w.environ) {
			continue
		}
		if before, after := c.listMistakes(w, file), c.listMistakes(without, file); len(after) < len(before) {
			w, problems = without, append(problems, slices.DeleteFunc(before, func(m string) bool { return slices.Contains(after, m) })...)
		}
	}
	return w.environ, problems
}

// listMistakes returns one line for each mistake in the settings.
func (c upCommand) listMistakes(w console, file config.File) []string {
	w.stderr = io.Discard
	s := c.readFlags(w)
	defer s.close()
	s.use(c.daemonFlags, file)
	s.checkRelay()
	s.checkHandlers()
	if len(s.mistakes) == 0 {
		return nil
	}
	return slices.Compact(slices.Sorted(strings.SplitSeq(errors.Join(s.mistakes...).Error(), "\n")))
}

// checkInheritedNATS explains how to override an inherited NATS_URL if jetbox cannot use that server. The process does not fall back to
// the embedded server by itself, because the other replicas may be using the external server.
func (s *settings) checkInheritedNATS(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	if err := s.pingJetStream(ctx); err != nil {
		s.log.LogAttrs(ctx, slog.LevelWarn, "jetbox has inherited NATS_URL, but cannot use that server: if the variable is the application's own, "+
			"set NATS_URL to an empty string in the package's option env, and jetbox will use its embedded server", slog.Any("error", err))
	}
}

func (s *settings) pingJetStream(ctx context.Context) error {
	if err := s.nats.Validate(); err != nil {
		return err
	}
	conn, err := s.dial("check", nats.RetryOnFailedConnect(false))()
	if err != nil {
		return err
	}
	defer conn.Close()
	js, err := jetstream.NewWithAPIPrefix(conn, cmp.Or(s.nats.APIPrefix(), jetstream.DefaultAPIPrefix))
	if err == nil {
		_, err = js.AccountInfo(ctx)
	}
	return err
}
