package call

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/inbox/internal/delivery"
	"github.com/jetboxhq/jetbox/inbox/internal/verdict"
)

// deaf returns a delivery whose handler ignores its timeout of ten seconds, and succeeds after the given time.
func deaf(takes time.Duration, outside bool) *delivery.Delivery {
	h := delivery.Handler{Outside: outside, Call: func(context.Context, pgx.Tx, []*delivery.Delivery) ([]*string, error) {
		time.Sleep(takes)
		return []*string{nil}, nil
	}}
	d := delivery.From(message{}, &metadata)
	d.Handler = h.Ready(delivery.Limits{Timeout: 10 * time.Second}, nil, slog.New(slog.DiscardHandler), nil)
	return d
}

func holding() *Calls { return &Calls{Hold: time.Hour, Log: slog.New(slog.DiscardHandler)} }

func TestRunOutside_HoldsAMessageUntilItsHandlerReturnsOrAnHourHasPassed(t *testing.T) {
	t.Parallel()
	for takes, wantErr := range map[time.Duration]error{30 * time.Minute: nil, 2 * time.Hour: verdict.ErrAbandoned} {
		synctest.Test(t, func(t *testing.T) {
			d, began := deaf(takes, true), time.Now()
			holding().RunOutside(t.Context(), t.Context(), d)
			if took, want := time.Since(began), min(takes, time.Hour+12*time.Second); took != want || !errors.Is(d.Failure, wantErr) {
				t.Errorf("a handler that takes %v ended after %v with %v, want %v and %v", takes, took, d.Failure, want, wantErr)
			}
			time.Sleep(takes)
		})
	}
}

func TestRunOutside_FreesTheWindowOfAnOverdueCallAndEndsWithTheWorker(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d, began := deaf(time.Hour, true), time.Now()
		d.Handler.Window = delivery.NewWindow(1, true, 10*time.Second)
		d.LeaveWindow = d.Handler.Window.Enter()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		holding().RunOutside(ctx, t.Context(), d)
		if took, running := time.Since(began), d.Handler.Window.Running(); took != time.Minute || running != 0 {
			t.Errorf("the call ended after %v with %d calls in the window, want a minute and none", took, running)
		}
		time.Sleep(time.Hour)
	})
}

func TestRun_GivesUpTheTransactionOfAnOverdueCallButKeepsItListed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d, calls, began := deaf(10*time.Minute, false), holding(), time.Now()
		_, err := calls.Run(t.Context(), nil, nil, []*delivery.Delivery{d}, nil)
		overdue, ok := errors.AsType[*Overdue](err)
		if !ok || time.Since(began) != 12*time.Second+KeepTransaction || !calls.Has(d.Env.ID, time.Now()) {
			t.Fatalf("Run = %v after %v, want an Overdue whose call is still listed", err, time.Since(began))
		}
		if overdue.Await(); time.Since(began) != 10*time.Minute || calls.Has(d.Env.ID, time.Now()) {
			t.Errorf("Await returned after %v, want the call to have ended and be unlisted", time.Since(began))
		}
	})
}

var metadata jetstream.MsgMetadata

type message struct{ jetstream.Msg }

func (message) Subject() string      { return "jobs.a" }
func (message) Headers() nats.Header { return nil }
