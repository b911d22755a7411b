package daemon

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/wait"
)

const (
	beatEvery  = time.Minute             // a daemon says that it lives
	beatAgain  = 1500 * time.Millisecond // one in trouble says so: it has just started, or will soon be mended
	checkEvery = 5 * time.Second         // one that was ready looks whether it still is
)

// Heartbeat is a Service that keeps a daemon's row in jetbox.daemon. The dashboard and jetbox status read that table.
type Heartbeat struct {
	DB      *pgx.ConnConfig
	Name    string // no other process has it
	Kind    string // relay or worker
	Host    string
	Version string
	Details func() Details
	Trouble func() error // what keeps the daemon from its work; called often, so it does no I/O. Nil means nothing.
	Logger  *slog.Logger
}

// Details is what a daemon says of itself.
type Details struct {
	Trouble   string  `json:"trouble,omitempty"` // why it does not work
	Ended     bool    `json:"ended,omitempty"`   // because of Trouble
	PerSecond float64 `json:"per_second"`        // messages published or processed since the last time

	// Of a worker:
	Stream   string         `json:"stream,omitempty"`
	Consumer string         `json:"consumer,omitempty"`
	InHand   int            `json:"in_hand,omitempty"`
	Attempts map[string]int `json:"attempts,omitempty"` // that a message of a handler's subject gets
}

// beatSQL also removes what daemons left behind that died.
const beatSQL = `
WITH forgotten AS (DELETE FROM jetbox.daemon WHERE seen_at < now() - interval '1 day' AND name <> $1)
INSERT INTO jetbox.daemon (name, kind, host, version, details) VALUES ($1, $2, $3, $4, $5)
ON CONFLICT (name) DO UPDATE SET seen_at = clock_timestamp(), details = excluded.details`

const endSQL = `DELETE FROM jetbox.daemon WHERE name = $1`

// failSQL leaves the reason why a daemon has ended, and removes that of the one before it, which it replaced.
const failSQL = `
WITH replaced AS (DELETE FROM jetbox.daemon WHERE name <> $1 AND kind = $2 AND details ->> 'ended' = 'true'
	AND details ->> 'consumer' IS NOT DISTINCT FROM $5::jsonb ->> 'consumer')
INSERT INTO jetbox.daemon (name, kind, host, version, details) VALUES ($1, $2, $3, $4, $5)
ON CONFLICT (name) DO UPDATE SET seen_at = clock_timestamp(), details = excluded.details`

// Run writes the row until ctx is done, and then removes it, or says there which service has failed and ended the
// daemon. If the database is away, the daemon's other parts say so.
func (h Heartbeat) Run(ctx context.Context) error {
	var conn *pgx.Conn
	for alive := true; alive; {
		limited, cancel := context.WithTimeout(ctx, beatEvery)
		details := h.Details()
		details.Trouble = h.trouble()
		var err error
		conn, err = h.exec(limited, conn, beatSQL, h.Name, h.Kind, h.Host, h.Version, details)
		cancel()
		if err != nil || details.Trouble != "" {
			alive = wait.Sleep(ctx, beatAgain)
			continue
		}
		for next := time.Now().Add(beatEvery); alive && time.Now().Before(next) && h.trouble() == ""; {
			alive = wait.Sleep(ctx, checkEvery)
		}
	}
	failed, isFailure := errors.AsType[failure](context.Cause(ctx))
	if conn == nil && !isFailure {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	if isFailure {
		details := h.Details()
		details.Trouble, details.Ended = failed.Error(), true
		conn, _ = h.exec(ctx, conn, failSQL, h.Name, h.Kind, h.Host, h.Version, details) // the log has its error
	} else {
		conn, _ = h.exec(ctx, conn, endSQL, h.Name)
	}
	if conn == nil {
		return nil
	}
	return conn.Close(ctx)
}

func (h Heartbeat) trouble() string {
	if h.Trouble == nil {
		return ""
	}
	if err := h.Trouble(); err != nil {
		return err.Error()
	}
	return ""
}

// exec runs sql over conn, or over a new connection where that is nil or broken, and returns the one to go on with.
func (h Heartbeat) exec(ctx context.Context, conn *pgx.Conn, sql string, args ...any) (_ *pgx.Conn, err error) {
	defer func() {
		if err != nil {
			h.Logger.LogAttrs(ctx, slog.LevelDebug, "heartbeat not written", slog.Any("error", err))
		}
	}()
	if conn != nil {
		if _, err = conn.Exec(ctx, sql, args...); !conn.IsClosed() {
			return conn, err
		}
	}
	anew, err := pgx.ConnectConfig(ctx, h.DB)
	if err != nil {
		return conn, err // where it is not nil, there may be a row to remove at the end
	}
	_, err = anew.Exec(ctx, sql, args...)
	return anew, err
}

// Alive is a daemon as its row shows it.
type Alive struct {
	Name      string        `json:"name"`
	Kind      string        `json:"kind"`
	Host      string        `json:"host"`
	Version   string        `json:"version"`
	StartedAt time.Time     `json:"started_at"`
	SeenAt    time.Time     `json:"seen_at"`
	Silent    time.Duration `json:"-"` // since SeenAt, by the database's clock
	Details   Details       `json:"details"`
}

// Dead reports whether the process has not been heard of for too long.
func (a Alive) Dead() bool { return a.Silent > beatEvery+30*time.Second }

const listSQL = `
SELECT name, kind, host, version, started_at, seen_at, clock_timestamp() - seen_at AS silent, details
FROM jetbox.daemon ORDER BY kind, host, started_at LIMIT 500`

// List returns the daemons that live, and those that died within a day.
func List(ctx context.Context, db *pgx.Conn) ([]Alive, error) {
	return database.Collect[Alive](ctx, db, "list daemons", listSQL)
}
