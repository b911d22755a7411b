package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/jetboxhq/jetbox/internal/admin/holdups"
	"github.com/jetboxhq/jetbox/internal/words"
)

// command returns a command line that the user can paste to run this binary against the same database.
func (f upDatabaseFlags) command(args string) string {
	dir, _ := os.Getwd() // on error, the binary's absolute path is used
	return program(dir) + " " + args + flags("--database-url", f.DatabaseURL, "--database", f.Database, "--data-dir", f.DataDir)
}

// asFlags returns the flags that another command needs to find the same consumer.
func (f consumerFlags) asFlags() string {
	return flags("--config", f.Config, "--stream", f.Stream, "--consumer", f.Consumer,
		"--nats-url", f.NATSURL, "--nats-creds", f.NATSCreds, "--nats-nkey", f.NATSNKey, "--nats-user", f.NATSUser,
		"--nats-ca", f.NATSCA, "--nats-cert", f.NATSCert, "--nats-key", f.NATSKey,
		"--nats-domain", f.NATSDomain, "--nats-api-prefix", f.NATSAPIPrefix)
}

// flags formats pairs of a flag and its value for a shell. It omits flags with an empty value.
func flags(pairs ...string) (text string) {
	for i := 0; i < len(pairs); i += 2 {
		if pairs[i+1] != "" {
			text += " " + pairs[i] + " " + words.Quoted(pairs[i+1])
		}
	}
	return text
}

// program returns the name by which this binary can be run from dir.
func program(dir string) string {
	if wrapper := os.Getenv("JETBOX_COMMAND"); wrapper != "" {
		return wrapper
	}
	exe, err := os.Executable()
	if err != nil {
		return "jetbox"
	}
	onPath, _ := exec.LookPath("jetbox")
	theirs, _ := os.Stat(onPath)
	if ours, _ := os.Stat(exe); os.SameFile(ours, theirs) { // false if either file does not exist
		return "jetbox"
	}
	if rel, err := filepath.Rel(dir, exe); err == nil && !strings.HasPrefix(rel, "..") {
		if !strings.Contains(rel, "/") {
			rel = "./" + rel
		}
		return words.Quoted(rel)
	}
	return words.Quoted(exe)
}

// withProgram adapts the commands in a refusal from Postgres, which cannot know how this binary is run.
func withProgram(refusal string) string {
	dir, _ := os.Getwd() // on error, the binary's absolute path is used
	return strings.ReplaceAll(refusal, `"jetbox `, `"`+program(dir)+" ")
}

// step returns the advice for the problem h, followed by the command that the user should run, if there is one.
func step(h holdups.Holdup, f upDatabaseFlags, c consumerFlags) string {
	if h.Command == "" {
		return h.Next
	}
	args, ours := strings.CutPrefix(h.Command, "jetbox ")
	if !ours {
		return h.Next + ": " + h.Command
	}
	daemon := args == "relay" || args == "worker"
	if daemon {
		// The commands relay and worker have no --data-dir flag.
		f.DataDir = ""
	}
	command := h.Next + ": " + f.command(args)
	if daemon || args == "up" || args == "stream recreate" || strings.HasPrefix(args, "resume consumer ") {
		// Omit --stream and --consumer, because args already contains these flags or the command does not accept them.
		c.Stream, c.Consumer = "", ""
		command += c.asFlags()
	}
	return command
}
