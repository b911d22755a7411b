package doorbell

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/wait"
)

func TestMain(m *testing.M) { testenv.Main(m) }

// A doorbell that said nothing ended the relay's work every five minutes: at night, and under a load
// without gaps.
func TestDoorbell_LivesLongerThanPostgresLetsASessionBeSilent(t *testing.T) {
	t.Parallel()
	for _, awake := range []bool{false, true} {
		t.Run(fmt.Sprintf("awake %v", awake), func(t *testing.T) {
			t.Parallel()
			conn, err := pgx.ConnectConfig(t.Context(), testenv.Database(t).Config().ConnConfig)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close(context.Background())
			if _, err := conn.Exec(t.Context(), `SET idle_session_timeout = '800ms'`); err != nil {
				t.Fatal(err)
			}
			bell := New(conn, 100*time.Millisecond, func(bool) {}, func(context.Context) error { return nil })
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			defer cancel()
			g, ctx := errgroup.WithContext(ctx)
			g.Go(func() error { return bell.Run(ctx) })
			for awake && wait.Sleep(ctx, time.Millisecond) {
				bell.rows.Add(1)
				bell.found()
			}
			if err := g.Wait(); err != nil {
				t.Error(err)
			}
		})
	}
}

// Each sleep costs the writers a notification, and those commit one after another.
func TestDoorbell_SleepsSeldomWhileItIsWokenAtOnce(t *testing.T) {
	t.Parallel()
	bell := New(nil, time.Minute, nil, nil)
	sleeps := 0
	for range 1000 { // a message each 15 ms
		if 15*time.Millisecond > time.Duration(bell.linger.Load()) {
			sleeps++
			bell.learn(5 * time.Millisecond)
		}
	}
	if sleeps != 1 {
		t.Errorf("%d sleeps among a thousand messages, want one", sleeps)
	}
	bell.learn(time.Second)
	if bell.found(); bell.awakeFor() > minLinger {
		t.Errorf("after a long sleep the readers stay awake for %v, want %v", bell.awakeFor(), minLinger)
	}
}

func TestDoorbell_KeepsRingingOnlyWhileNotificationsCostLittle(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		gap, commit time.Duration
		tooFrequent bool
	}{
		"50 per second":                      {gap: 20 * time.Millisecond, commit: time.Millisecond},
		"500 per second":                     {gap: 2 * time.Millisecond, commit: 100 * time.Microsecond, tooFrequent: true},
		"50 per second, with a slow standby": {gap: 20 * time.Millisecond, commit: 20 * time.Millisecond, tooFrequent: true},
	} {
		bell, now, got := New(nil, time.Minute, nil, nil), time.Now(), false
		bell.CommitTime = func() time.Duration { return tt.commit }
		for i := range 20 {
			got = got || bell.isTooFrequent(now.Add(time.Duration(i)*tt.gap))
		}
		if got != tt.tooFrequent {
			t.Errorf("%s: too frequent = %v, want %v", name, got, tt.tooFrequent)
		}
		// Readers that poll after a burst go back to sleep at the same rates.
		bell.rows.Store(int64(time.Second / tt.gap))
		if got := bell.hasSlowedDown(bell.countedAt.Add(time.Second)); got == tt.tooFrequent {
			t.Errorf("%s: slowed down = %v, want %v", name, got, !tt.tooFrequent)
		}
	}
}

func TestDoorbell_PausesLongerBetweenPollsOnlyAtHighRates(t *testing.T) {
	t.Parallel()
	for rows, want := range map[int64]time.Duration{0: minPause, 800: minPause, 1600: 3 * time.Millisecond, 100_000: maxPause} {
		bell := New(nil, time.Minute, nil, nil)
		bell.rows.Store(rows)
		bell.hasSlowedDown(bell.countedAt.Add(time.Second))
		if got := pauseAt(bell.rate.Load()); got != want {
			t.Errorf("the pause at %d rows per second is %s, want %s", rows, got, want)
		}
	}
}
