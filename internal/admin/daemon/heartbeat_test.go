package daemon_test

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/admin/daemon"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestHeartbeat_IsARowForAsLongAsTheDaemonLives(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t).Config().ConnConfig
	conn, err := pgx.ConnectConfig(t.Context(), db)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	list := func() []daemon.Alive {
		t.Helper()
		all, err := daemon.List(t.Context(), conn)
		if err != nil {
			t.Fatal(err)
		}
		return all
	}
	const left = `INSERT INTO jetbox.daemon (name, kind, host, version, seen_at) VALUES ($1, 'relay', 'h', 'v', now() - $2::interval)`
	for name, age := range map[string]time.Duration{"killed": time.Hour, "forgotten": 48 * time.Hour} {
		if _, err := conn.Exec(t.Context(), left, name, age); err != nil {
			t.Fatal(err)
		}
	}
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	h := daemon.Heartbeat{
		DB: db, Name: "mine", Kind: "worker", Host: "h", Version: "v", Logger: slog.New(slog.DiscardHandler),
		Details: func() daemon.Details { return daemon.Details{Consumer: "mailer", PerSecond: 2.5} },
	}
	go func() { ended <- h.Run(ctx) }()
	var all []daemon.Alive // sorted by kind
	testenv.Eventually(t, "the row", func() bool { all = list(); return len(all) == 2 && all[1].Name == "mine" })
	if !all[0].Dead() || all[0].Name != "killed" {
		t.Errorf("killed = %+v, want it to count as dead", all[0])
	}
	if mine := all[1]; mine.Dead() || mine.Details.Consumer != "mailer" || mine.Details.PerSecond != 2.5 {
		t.Errorf("mine = %+v, want it alive, with its details", mine)
	}
	stop()
	if err := <-ended; err != nil {
		t.Error(err)
	}
	if all := list(); len(all) != 1 {
		t.Errorf("%+v are left, want the one that was killed", all)
	}
}

// service adapts a function to the Service interface.
type service func(context.Context) error

func (s service) Run(ctx context.Context) error { return s(ctx) }

func TestHeartbeat_SaysWhyTheLastDaemonHasEnded(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	for _, why := range []string{"function public.gift does not exist", "function public.card does not exist"} {
		h := daemon.Heartbeat{
			DB: db.Config().ConnConfig, Name: why, Kind: "worker", Host: "h", Version: "v", Logger: slog.New(slog.DiscardHandler),
			Details: func() daemon.Details { return daemon.Details{Consumer: "mailer"} },
		}
		err := daemon.Run(t.Context(), h, service(func(context.Context) error { return errors.New(why) }))
		if err == nil || err.Error() != why {
			t.Fatalf("Run = %v, want %s", err, why)
		}
		if got := testenv.Value[string](t, db, `SELECT string_agg(details ->> 'trouble', ', ') FROM jetbox.daemon WHERE details ->> 'ended' = 'true'`); got != why {
			t.Errorf("the table says %q, want %q", got, why)
		}
	}
}

func TestHeartbeat_SaysSoonThatADaemonIsNoLongerReady(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	var away atomic.Bool
	h := daemon.Heartbeat{
		DB: db.Config().ConnConfig, Name: "r", Kind: "relay", Host: "h", Version: "v", Logger: slog.New(slog.DiscardHandler),
		Details: func() daemon.Details { return daemon.Details{} },
		Trouble: func() error {
			if away.Load() {
				return errors.New("standby berlin is not connected")
			}
			return nil
		},
	}
	testenv.Start(t, h.Run)
	for _, want := range []string{"", "standby berlin is not connected", ""} {
		away.Store(want != "")
		testenv.Eventually(t, want, func() bool {
			return testenv.Value[int](t, db, `SELECT count(*) FROM jetbox.daemon WHERE coalesce(details ->> 'trouble', '') = $1`, want) == 1
		})
	}
}
