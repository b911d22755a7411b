package bench

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// InsertResult compares INSERTs into the outbox with those into a plain table.
type InsertResult struct {
	Bench   string         `json:"bench"`
	Ratio   float64        `json:"ratio"`   // the lowest of Clients
	Clients []InsertClient `json:"clients"` // whose statements are prepared
	// Others prepare nothing, as most clients do. They also compare jetbox.claim with a plain table of IDs.
	Others []InsertClient `json:"others"`
	// First is about the first statement of a connection. All else here is about those that follow.
	First []FirstInsert `json:"first"`
}

// FirstInsert is how long the first INSERT of a new connection takes. Each request of PHP pays it, and each function in a cloud.
type FirstInsert struct {
	What      string  `json:"what"`
	MS        float64 `json:"ms"`
	ClassicMS float64 `json:"classic_ms"`
	Ratio     float64 `json:"ratio"`
}

// InsertClient is the comparison at one number of connections.
type InsertClient struct {
	What        string    `json:"what"`
	Connections int       `json:"connections"`
	TPS         float64   `json:"tps"`
	ClassicTPS  float64   `json:"classic_tps"`
	Ratio       float64   `json:"ratio"`
	Ratios      []float64 `json:"ratios"` // of each round
}

func (r InsertResult) String() string {
	var text strings.Builder
	fmt.Fprintf(&text, "insert: at least %.2f × the throughput of a plain outbox table", r.Ratio)
	for _, c := range slices.Concat(r.Clients, r.Others) {
		fmt.Fprintf(&text, "\n  %s, %d connections: %s transactions/s, plain %s, %.2f × (rounds %s)",
			c.What, c.Connections, count(c.TPS), count(c.ClassicTPS), c.Ratio, list(c.Ratios))
	}
	for _, f := range r.First {
		fmt.Fprintf(&text, "\n  %s: %.2f ms, plain %.2f ms, %.2f × as long", f.What, f.MS, f.ClassicMS, f.Ratio)
	}
	return text.String()
}

// classicSQL is what applications have without jetbox: an outbox with an index of its pending rows, and a table of IDs.
const classicSQL = `
CREATE TABLE public.classic_outbox (
	id         bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
	message_id uuid NOT NULL DEFAULT gen_random_uuid(),
	subject    text NOT NULL,
	key        text,
	headers    json,
	payload    json NOT NULL,
	created_at timestamptz NOT NULL DEFAULT now(),
	sent_at    timestamptz
);
CREATE INDEX classic_outbox_pending ON public.classic_outbox (id) WHERE sent_at IS NULL;
CREATE TABLE public.classic_inbox (message_id uuid PRIMARY KEY, processed_at timestamptz NOT NULL DEFAULT now());
SELECT jetbox.keep_inbox()`

type statement struct {
	sql    string
	values func() []any
}

// insert measures the price of the statement alone, in single-row transactions. Nobody reads the tables meanwhile.
func (l *lab) insert(ctx context.Context, r *Report) error {
	if err := l.exec(ctx, "create tables", classicSQL); err != nil {
		return err
	}
	payload := l.payload()
	row := func() []any { return []any{"bench.work", payload} }
	id := func() []any { return []any{uuid.Must(uuid.NewV7()).String()} }
	inserts := [2]statement{
		{`INSERT INTO jetbox.outbox (subject, payload) VALUES ($1, $2)`, row},
		{`INSERT INTO public.classic_outbox (subject, payload) VALUES ($1, $2)`, row},
	}
	claims := [2]statement{
		{`SELECT jetbox.claim('bench', $1, 'bench.work')`, id},
		{`INSERT INTO public.classic_inbox (message_id) VALUES ($1) ON CONFLICT DO NOTHING`, id},
	}
	var all []InsertClient
	for _, c := range []struct {
		what  string
		conns int
		send  sender
		sides [2]statement
	}{
		{"INSERT", 1, prepared, inserts},
		{"INSERT", 8, prepared, inserts},
		{"INSERT", 32, prepared, inserts},
		{"unprepared INSERT", 8, unprepared, inserts},
		{"INSERT after DISCARD ALL", 8, afterReset, inserts},
		{"unprepared claim", 8, unprepared, claims},
		{"claim after DISCARD ALL", 8, afterReset, claims},
	} {
		client, err := l.takeTurns(ctx, InsertClient{What: c.what, Connections: c.conns}, c.send, c.sides)
		if err != nil {
			return fmt.Errorf("%s, %d connections: %w", c.what, c.conns, err)
		}
		all = append(all, client)
	}
	keyed := inserts
	keyed[0].sql = `INSERT INTO jetbox.outbox (subject, key, payload) VALUES ($1, 'customer-1', $2)`
	first, err := l.firstInsert(ctx, "first INSERT on a connection", inserts)
	if err != nil {
		return err
	}
	firstKeyed, err := l.firstInsert(ctx, "first INSERT on a connection, with a key", keyed)
	if err != nil {
		return err
	}
	r.Results = append(r.Results, InsertResult{
		"insert", min(all[0].Ratio, all[1].Ratio, all[2].Ratio), all[:3], all[3:], []FirstInsert{first, firstKeyed},
	})
	return nil
}

// firstInsert opens a connection for each statement, and lets the sides take turns.
func (l *lab) firstInsert(ctx context.Context, what string, sides [2]statement) (FirstInsert, error) {
	var ms [2][]float64
	for i := range 2 * 50 * l.Rounds {
		side := i % 2
		conn, err := pgx.ConnectConfig(ctx, l.database.Config.ConnConfig)
		if err != nil {
			return FirstInsert{}, fmt.Errorf("connect: %w", err)
		}
		start := time.Now()
		err = unprepared(ctx, conn, sides[side].sql, sides[side].values())
		ms[side] = append(ms[side], msSince(start))
		if err := errors.Join(err, conn.Close(ctx)); err != nil {
			return FirstInsert{}, fmt.Errorf("%s: %w", what, err)
		}
	}
	f := FirstInsert{What: what, MS: median(ms[0]), ClassicMS: median(ms[1])}
	f.Ratio = f.MS / f.ClassicMS
	return f, nil
}

// takeTurns lets both sides take short turns within a round: whatever else the machine does then slows both.
func (l *lab) takeTurns(ctx context.Context, c InsertClient, send sender, sides [2]statement) (InsertClient, error) {
	const turns = 4 // of each side
	db, err := l.pool(ctx, c.Connections)
	if err != nil {
		return c, err
	}
	defer db.Close()
	for _, side := range sides { // a session's first INSERT plans and compiles
		if _, err := repeat(ctx, time.Millisecond, db, send, side); err != nil {
			return c, err
		}
	}
	var tps [2][]float64
	for i := range l.Rounds {
		var sums [2]float64
		for turn := range 2 * turns {
			side := (turn + turn/2 + i) % 2 // who goes first changes
			rate, err := repeat(ctx, l.Duration/(2*turns), db, send, sides[side])
			if err != nil {
				return c, err
			}
			sums[side] += rate / turns
		}
		tps[0], tps[1] = append(tps[0], sums[0]), append(tps[1], sums[1])
		l.Say("%s %d/%d, %d connections: %s transactions/s, plain %s", c.What, i+1, l.Rounds, c.Connections, count(sums[0]), count(sums[1]))
	}
	c.TPS, c.ClassicTPS, c.Ratios = median(tps[0]), median(tps[1]), ratios(tps[0], tps[1])
	c.Ratio = median(c.Ratios)
	return c, nil
}

func repeat(ctx context.Context, d time.Duration, db *pgxpool.Pool, send sender, s statement) (float64, error) {
	var done atomic.Int64
	start := time.Now()
	err := together(ctx, int(db.Config().MaxConns), func(ctx context.Context, _ int) error {
		return db.AcquireFunc(ctx, func(conn *pgxpool.Conn) error {
			for first := true; first || time.Since(start) < d; first = false {
				if err := send(ctx, conn.Conn(), s.sql, s.values()); err != nil {
					return err
				}
				done.Add(1)
			}
			return nil
		})
	})
	return float64(done.Load()) / time.Since(start).Seconds(), err
}

type sender func(ctx context.Context, conn *pgx.Conn, sql string, values []any) error

// prepared is pgx's way: it prepares a statement once in each session.
func prepared(ctx context.Context, conn *pgx.Conn, sql string, values []any) error {
	_, err := conn.Exec(ctx, sql, values...)
	return err
}

func unprepared(ctx context.Context, conn *pgx.Conn, sql string, values []any) error {
	return prepared(ctx, conn, sql, append([]any{pgx.QueryExecModeExec}, values...))
}

// afterReset is a client whose pool resets each connection, as Npgsql's does. Postgres then forgets all plans.
func afterReset(ctx context.Context, conn *pgx.Conn, sql string, values []any) error {
	texts := make([][]byte, len(values))
	for i, v := range values {
		texts[i] = fmt.Append(nil, v)
	}
	p := conn.PgConn().StartPipeline(ctx)
	p.SendQueryParams(`DISCARD ALL`, nil, nil, nil, nil)
	p.SendPipelineSync() // it may not be in a transaction
	p.SendQueryParams(sql, texts, nil, nil, nil)
	p.SendPipelineSync()
	return errors.Join(p.Flush(), p.Close())
}
