package natsconn_test

import (
	"log/slog"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/nats/natsconn"
)

// logLines passes each line of a log to a channel.
type logLines chan string

func (l logLines) Write(p []byte) (int, error) {
	l <- string(p)
	return len(p), nil
}

func TestLogTo_ShowsNoSecretOfTheURLOnReconnect(t *testing.T) {
	t.Parallel()
	for name, login := range map[string]*url.Userinfo{"token": url.User("s3cret"), "password": url.UserPassword("app", "s3cret")} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			u, err := url.Parse(testenv.OwnNATS(t, func(o *server.Options) {
				o.Authorization = "s3cret"
				if name == "password" {
					o.Authorization, o.Username, o.Password = "", "app", "s3cret"
				}
			}).URL())
			if err != nil {
				t.Fatal(err)
			}
			u.User = login
			lines := make(logLines, 100)
			nc, err := natsconn.Config{URL: u.String()}.Dial("test", "", natsconn.LogTo(slog.New(slog.NewTextHandler(lines, nil))), nats.ReconnectWait(time.Millisecond))
			if err != nil {
				t.Fatal(err)
			}
			defer nc.Close()
			if err := nc.ForceReconnect(); err != nil {
				t.Fatal(err)
			}
			log := ""
			testenv.Eventually(t, "the reconnect in the log", func() bool {
				for len(lines) > 0 {
					log += <-lines
				}
				return strings.Contains(log, "reconnected")
			})
			if strings.Contains(log, "s3cret") || !strings.Contains(log, u.Host) {
				t.Errorf("the log must name the server without the secret:\n%s", log)
			}
		})
	}
}

func TestConfig_TakesNoPartOfAnUnescapedSecretForTheHost(t *testing.T) {
	t.Parallel()
	for _, login := range []string{"s3cret/x", "s3cret?x", "s3cret#x", "s3cret:123/x"} {
		c := natsconn.Config{URL: "nats://" + login + "@nats:4222"}
		err := c.Validate()
		if err == nil || !strings.Contains(err.Error(), "percent-encode") || strings.Contains(err.Error()+c.Redacted(), "s3cret") {
			t.Errorf("%s: Validate = %v, Redacted = %s, want advice and nothing of the secret", login, err, c.Redacted())
		}
	}
}
