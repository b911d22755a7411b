package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"strings"

	"github.com/jetboxhq/jetbox/cmd/internal/config"
	"github.com/jetboxhq/jetbox/internal/admin/typed"
	"github.com/jetboxhq/jetbox/internal/words"
)

type environment map[string]string

func newEnvironment(environ []string) environment {
	e := make(environment, len(environ))
	for _, line := range environ {
		name, value, _ := strings.Cut(line, "=")
		e[name] = value
		if slices.Contains(settable, strings.TrimSuffix(name, "_FILE")) || strings.HasSuffix(name, "_URL") || strings.HasSuffix(name, "_FILE") {
			e[name] = typed.Unquote(value)
		} else if slices.Contains(secrets, name) { // quotes may be part of a secret, so keep them
			e[name] = strings.TrimRight(value, "\r\n")
		}
	}
	return e
}

func (e environment) or(flag, name string) string { return cmp.Or(flag, e[name]) }

// file loads jetbox.yaml. A missing file is an error only if its path was given explicitly.
func (e environment) file(flag string) (config.File, error) {
	path := e.or(flag, "JETBOX_CONFIG")
	file, err := config.Load(cmp.Or(path, config.DefaultPath()))
	if path == "" && errors.Is(err, fs.ErrNotExist) {
		return config.File{Missing: true}, nil
	}
	return file, err
}

// hasFile reports whether the variable NAME_FILE is set.
func (e environment) hasFile(name string) bool { return name != "" && e[name+"_FILE"] != "" }

// secret returns the value of the variable NAME, or the contents of the file that NAME_FILE points to.
func (e environment) secret(name string) (string, error) {
	path := e[name+"_FILE"]
	switch {
	case path == "":
		return strings.TrimRight(e[name], "\r\n"), nil // an env file with Windows line endings leaves a trailing CR
	case e[name] != "":
		return "", fmt.Errorf("%s and %s_FILE are both set: unset one of them", name, name)
	}
	file, err := os.ReadFile(path)
	if err != nil {
		return "", fmt.Errorf("%s_FILE: %w", name, err)
	}
	text := strings.TrimRight(string(typed.Text(file)), "\r\n")
	if text == "" {
		// An empty file may be a secret that has not been mounted yet, so it must not be treated as if no secret were
		// configured.
		return "", fmt.Errorf("%s_FILE: %s is empty", name, path)
	}
	return text, nil
}

// required is like secret, but an empty value is an error. key is the setting in jetbox.yaml that names the variable.
func (e environment) required(key, name string) (string, error) {
	value, err := e.secret(name)
	if err == nil && value == "" {
		err = fmt.Errorf("%s: %s is not set", key, name)
	}
	return value, err
}

var (
	secrets  = []string{"DATABASE_URL", "NATS_URL", "NATS_PASSWORD", "NATS_TOKEN"}
	settable = []string{
		"JETBOX_HIDE_PAYLOADS", "JETBOX_TRACE_URL",
		"NATS_CREDS", "NATS_NKEY", "NATS_USER", "NATS_CA", "NATS_CERT", "NATS_KEY", "NATS_DOMAIN", "NATS_API_PREFIX",
		"HTTP_ADDR", "LOG_LEVEL", "LOG_FORMAT", "OUTBOX_RETENTION", "INBOX_RETENTION", "ACK_WAIT",
		"SHUTDOWN_TIMEOUT", "JETBOX_CONFIG", "JETBOX_STREAMS", "JETBOX_QUEUES", "PUBLISH_AFTER_STANDBY", "JETBOX_DATA_DIR", "JETBOX_DEFAULT_SUBJECT",
		"JETBOX_POSTGRES_MIRROR", "JETBOX_COMMAND",
	}
)

// warnOfTypos logs a warning for each unknown variable that resembles one of jetbox's. It is not an error, because other programs
// use the same prefixes.
func (e environment) warnOfTypos(log *slog.Logger) {
	known := slices.Concat(settable, secrets)
	for _, name := range secrets {
		known = append(known, name+"_FILE")
	}
	for name := range e {
		prefix, _, _ := strings.Cut(name, "_")
		near := words.Nearest(name, known)
		if near != "" && near != name && slices.Contains([]string{"OUTBOX", "INBOX", "NATS", "JETBOX"}, prefix) {
			log.Warn("ignoring unknown environment variable", slog.String("name", name), slog.String("did_you_mean", near))
		}
	}
}
