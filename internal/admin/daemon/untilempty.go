package daemon

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/job/wildcard"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// UntilEmpty stops a worker when it has no work left. It does not wait for messages that are paused, unhandled, blocked by a dead letter or
// awaiting an external answer, nor for retries that are more than five minutes away.
type UntilEmpty struct {
	DB        *pgx.ConnConfig
	Dial      func() (*nats.Conn, error)
	APIPrefix string // as in inbox.WorkerConfig
	Stream    string
	Consumers []string // one for each queue
	Logger    *slog.Logger
	Stop      func()

	conn  *pgx.Conn
	nats  *nats.Conn
	takes string // a regular expression for the consumer's subjects; it matches every subject until NATS has been queried
}

type rest struct {
	inOutbox, forTurn, inStream, begun int64
	behindDead, forAnswer, paused      int64  // messages that need outside intervention
	forHandler                         int64  // messages on subjects without a handler
	forAttempt                         int64  // messages whose next attempt is more than five minutes away
	mark                               string // a value that changes whenever a message is enqueued or published
}

func (l rest) none() bool { return l.inOutbox+l.forTurn+l.inStream+l.begun == 0 }

// Run polls until two consecutive polls find no work and the same mark. The second poll is needed because a handler that was running
// during the first one may have enqueued another message.
func (u *UntilEmpty) Run(ctx context.Context) error {
	defer u.close()
	var before rest
	var said time.Time
	for ctx.Err() == nil {
		now, err := u.look(ctx)
		switch {
		case err != nil && ctx.Err() == nil:
			u.Logger.LogAttrs(ctx, slog.LevelWarn, "counting the remaining jobs failed and will be retried", slog.Any("error", err))
			u.close()
			now.mark = ""
			wait.Sleep(ctx, time.Second)
		case now.none() && now == before:
			u.say(ctx, now)
			u.Stop()
			<-ctx.Done()
		case !now.none() && time.Since(said) > 5*time.Second:
			said = time.Now()
			u.Logger.LogAttrs(ctx, slog.LevelInfo, "waiting for the remaining jobs", slog.Int64("in_outbox", now.inOutbox), slog.Int64("for_their_turn", now.forTurn),
				slog.Int64("in_stream", now.inStream), slog.Int64("begun", now.begun))
		}
		before = now
		wait.Sleep(ctx, 250*time.Millisecond)
	}
	return nil
}

// say logs which messages remain when the worker stops.
func (u *UntilEmpty) say(ctx context.Context, l rest) {
	if l.behindDead+l.forAnswer+l.forAttempt+l.paused+l.forHandler == 0 {
		u.Logger.LogAttrs(ctx, slog.LevelInfo, "no jobs are left")
		return
	}
	const text = "none of the remaining jobs can run soon: see jetbox status"
	u.Logger.LogAttrs(ctx, slog.LevelWarn, text, slog.Int64("behind_dead_letters", l.behindDead), slog.Int64("for_an_answer", l.forAnswer),
		slog.Int64("for_their_next_attempt", l.forAttempt), slog.Int64("paused", l.paused), slog.Int64("without_a_handler", l.forHandler))
}

func (u *UntilEmpty) close() {
	if u.conn != nil {
		_ = u.conn.Close(context.Background()) // the connection was only used for reading
	}
	u.nats.Close() // Close is safe to call on a nil connection
	u.conn, u.nats = nil, nil
}

// Forever is the duration above which a consumer's pause counts as indefinite. NATS requires every pause to have an end, so jetbox
// implements an indefinite pause as one that is much longer than this.
const Forever = 365 * 24 * time.Hour

const leftSQL = `SELECT in_outbox, for_turn, mark, behind_dead_letters, for_answer, for_attempt, paused, for_handler FROM jetbox.left_to_do($1)`

const pausedSQL = `SELECT coalesce(jetbox.queue_paused_until($1, $2) > now() + $3::interval, false), jetbox.reserved_jobs($1, $4) + jetbox.retries_soon($2, $1, $4)`

// look counts the remaining messages. It queries Postgres before NATS, so that a message that is published in between is not missed.
func (u *UntilEmpty) look(ctx context.Context) (l rest, err error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	if u.conn == nil {
		if u.conn, err = database.Open(ctx, u.DB); err != nil {
			return l, err
		}
	}
	if u.nats == nil {
		if u.nats, err = u.Dial(); err != nil {
			return l, fmt.Errorf("connect to NATS: %w", err)
		}
	}
	if err := u.conn.QueryRow(ctx, leftSQL, u.takes).Scan(&l.inOutbox, &l.forTurn, &l.mark, &l.behindDead, &l.forAnswer, &l.forAttempt, &l.paused, &l.forHandler); err != nil {
		return l, fmt.Errorf("query Postgres: %w", err)
	}
	js, err := streams.Open(u.nats, u.APIPrefix)
	if err != nil {
		return l, err
	}
	var subjects []string
	for _, name := range u.Consumers {
		c, err := js.Consumer(ctx, u.Stream, name)
		if err != nil {
			return l, fmt.Errorf("query NATS for consumer %s of stream %s: %w", name, u.Stream, err)
		}
		info := c.CachedInfo()
		var paused bool
		var inPostgres int64
		if err := u.conn.QueryRow(ctx, pausedSQL, u.Stream, name, Forever, streams.Filters(info.Config)).Scan(&paused, &inPostgres); err != nil {
			return l, fmt.Errorf("check whether consumer %s is paused: %w", name, err)
		}
		if paused || info.PauseRemaining > Forever {
			l.paused += int64(info.NumPending) + inPostgres
		} else {
			l.inStream += int64(info.NumPending) + inPostgres
		}
		l.begun += int64(info.NumAckPending)
		subjects = append(subjects, streams.Filters(info.Config)...)
	}
	if len(subjects) > 0 {
		u.takes = wildcard.Pattern(subjects)
	}
	return l, nil
}
