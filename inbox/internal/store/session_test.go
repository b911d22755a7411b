package store

import (
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestMain(m *testing.M) { testenv.Main(m) }

func TestSession_IsPresumedCrashedOnlyAfterTheTimeout(t *testing.T) {
	t.Parallel()
	const timeout = 10 * time.Second
	for name, tt := range map[string]struct {
		waited, lostAgo time.Duration
		lost, crashed   bool
	}{
		"at first":                             {},
		"after the caller has waited":          {waited: timeout, crashed: true},
		"after another worker lost the server": {lost: true, lostAgo: timeout, crashed: true},
		"after another worker merely stopped":  {lostAgo: timeout},
		"long after a loss was reported":       {lost: true, lostAgo: time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db := testenv.Database(t)
			testenv.Exec(t, db, `INSERT INTO jetbox.broker (epoch, owner, url, token) VALUES (1, 'leader', 'nats://leader', '')`)
			open := func(server string) *Session {
				s := &Session{DB: db, Worker: uuid.New(), Stream: "JOBS", Server: server}
				if err := s.Open(t.Context()); err != nil || s.Server != server {
					t.Fatalf("Open = %v, on server %q", err, s.Server)
				}
				return s
			}
			open("old")
			if err := open("old").Close(t.Context(), tt.lost); err != nil {
				t.Fatal(err)
			}
			testenv.Exec(t, db, `UPDATE jetbox.worker_session SET server_lost_at = server_lost_at - $1::interval`, tt.lostAgo)
			others, err := open("new").Others(t.Context(), tt.waited, timeout)
			if err != nil || others != (OtherSessions{Open: !tt.crashed, Crashed: tt.crashed}) {
				t.Errorf("Others = %+v, %v; want a crash: %v", others, err, tt.crashed)
			}
		})
	}
}
