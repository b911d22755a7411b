package daemon

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/streams"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// UntilEmpty ends a worker once nothing is left to do for it. Messages that cannot go on by themselves do not count: those behind a dead
// letter of their key and those that are paused wait for a person, and those whose handler has begun something wait for its answer. Nor do
// those whose next attempt is more than five minutes away, as with give_up_after.
type UntilEmpty struct {
	DB               *pgx.ConnConfig
	Dial             func() (*nats.Conn, error)
	APIPrefix        string // as in inbox.WorkerConfig
	Stream, Consumer string
	Logger           *slog.Logger
	Stop             func()

	conn  *pgx.Conn
	nats  *nats.Conn
	takes string // a regular expression with the consumer's subjects; all until NATS has been asked
}

type rest struct {
	inOutbox, forTurn, inStream, begun int64
	behindDead, forAnswer, paused      int64  // they do not go on by themselves
	forAttempt                         int64  // that is more than five minutes away
	mark                               string // changes with each message that is enqueued or published
}

func (l rest) none() bool { return l.inOutbox+l.forTurn+l.inStream+l.begun == 0 }

// Run looks until it has found nothing twice. A handler that was still at work at the first look may have enqueued
// a message since: then the mark is another one.
func (u *UntilEmpty) Run(ctx context.Context) error {
	defer u.close()
	var before rest
	var said time.Time
	for ctx.Err() == nil {
		now, err := u.look(ctx)
		switch {
		case err != nil && ctx.Err() == nil:
			u.Logger.LogAttrs(ctx, slog.LevelWarn, "cannot see how many messages are left, will try again", slog.Any("error", err))
			u.close()
			now.mark = ""
			wait.Sleep(ctx, time.Second)
		case now.none() && now == before:
			u.say(ctx, now)
			u.Stop()
			<-ctx.Done()
		case !now.none() && time.Since(said) > 5*time.Second:
			said = time.Now()
			u.Logger.LogAttrs(ctx, slog.LevelInfo, "messages are left", slog.Int64("in_outbox", now.inOutbox), slog.Int64("for_their_turn", now.forTurn),
				slog.Int64("in_stream", now.inStream), slog.Int64("begun", now.begun))
		}
		before = now
		wait.Sleep(ctx, 250*time.Millisecond)
	}
	return nil
}

// say tells what the worker leaves behind.
func (u *UntilEmpty) say(ctx context.Context, l rest) {
	if l.behindDead+l.forAnswer+l.forAttempt+l.paused == 0 {
		u.Logger.LogAttrs(ctx, slog.LevelInfo, "no message is left")
		return
	}
	text := "no message is left but those that wait for an answer from outside"
	switch {
	case l.paused > 0:
		text = "no message is left but those that somebody has paused: see jetbox resume"
	case l.behindDead > 0:
		text = "no message is left but those that wait behind a dead letter of their key: redrive or discard it, see jetbox dead list"
	case l.forAttempt > 0:
		text = "no message is left but those that have failed, and whose next attempt is more than five minutes away"
	}
	u.Logger.LogAttrs(ctx, slog.LevelWarn, text, slog.Int64("behind_dead_letters", l.behindDead), slog.Int64("for_an_answer", l.forAnswer),
		slog.Int64("for_their_next_attempt", l.forAttempt), slog.Int64("paused", l.paused))
}

func (u *UntilEmpty) close() {
	if u.conn != nil {
		_ = u.conn.Close(context.Background()) // it has only read
	}
	u.nats.Close() // does nothing if there is none
	u.conn, u.nats = nil, nil
}

// Forever is the length above which a pause of a consumer counts as one without an end. NATS needs an end for every pause, so jetbox asks
// for a much longer one where a person has to resume the consumer.
const Forever = 365 * 24 * time.Hour

const leftSQL = `SELECT in_outbox, for_turn, mark, behind_dead_letters, for_answer, for_attempt, paused FROM jetbox.left_to_do($1)`

// look asks Postgres first: what is published by then, NATS counts.
func (u *UntilEmpty) look(ctx context.Context) (l rest, err error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	if u.conn == nil {
		if u.conn, err = pgx.ConnectConfig(ctx, u.DB); err != nil {
			return l, err
		}
	}
	if u.nats == nil {
		if u.nats, err = u.Dial(); err != nil {
			return l, fmt.Errorf("connect to NATS: %w", err)
		}
	}
	if err := u.conn.QueryRow(ctx, leftSQL, u.takes).Scan(&l.inOutbox, &l.forTurn, &l.mark, &l.behindDead, &l.forAnswer, &l.forAttempt, &l.paused); err != nil {
		return l, fmt.Errorf("ask Postgres: %w", err)
	}
	js, err := streams.Open(u.nats, u.APIPrefix)
	if err != nil {
		return l, err
	}
	c, err := js.Consumer(ctx, u.Stream, u.Consumer)
	if err != nil {
		return l, fmt.Errorf("ask NATS for consumer %s of stream %s: %w", u.Consumer, u.Stream, err)
	}
	info := c.CachedInfo()
	l.inStream, l.begun = int64(info.NumPending), int64(info.NumAckPending)
	if info.PauseRemaining > Forever {
		l.paused, l.inStream = l.paused+l.inStream, 0
	}
	if filters := streams.Filters(info.Config); len(filters) > 0 {
		u.takes = streams.Pattern(filters)
	}
	return l, nil
}
