package outbox_test

import (
	"fmt"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/nats/natsserver"
)

// A NATS server with the wrong encryption key reports the stream as missing, and deletes the stream's files if the
// stream is recreated on disk.
func TestRelay_PublishesWithoutTheFilesThatNATSCannotDecrypt(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	dir, port := t.TempDir(), testenv.FreePort(t)
	start := func(key string) (stop func()) {
		s, err := natsserver.Start(dir, port, func(o *server.Options) {
			o.ServerName, o.JetStreamKey, o.JetStreamCipher = "one", key, server.ChaCha
		})
		if err != nil {
			t.Fatal(err)
		}
		return func() {
			if err := s.Stop(); err != nil {
				t.Error(err)
			}
		}
	}
	stop := start("right")
	defer func() { stop() }()
	l := newLabOn(t, fmt.Sprintf("nats://127.0.0.1:%d", port))
	l.relay()
	l.insert(0, 10)
	l.waitCaughtUp()
	if _, err := l.js.Publish(t.Context(), l.prefix+".theirs", []byte("of another program")); err != nil {
		t.Fatal(err)
	}
	stop()
	stop = start("wrong")
	l.insert(10, 5)
	l.waitCaughtUp()
	l.holdsAgain(15)
	stop()
	stop = start("right")
	testenv.Eventually(t, "the message of another program", func() bool {
		s, err := l.js.Stream(t.Context(), l.stream.Name)
		if err != nil {
			return false
		}
		m, err := s.GetLastMsgForSubject(t.Context(), l.prefix+".theirs")
		return err == nil && string(m.Data) == "of another program" && s.CachedInfo().Config.Storage == jetstream.FileStorage
	})
	l.holdsAgain(16) // the count includes the other program's message
}
