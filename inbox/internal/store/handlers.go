package store

import (
	"context"
	"database/sql/driver"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/inbox/internal/broker"
	"github.com/jetboxhq/jetbox/inbox/internal/layout"
	"github.com/jetboxhq/jetbox/internal/database"
)

// Declaration is the row of one queue of this process in jetbox.worker_handlers. The migrations document its columns.
type Declaration struct {
	Worker    uuid.UUID  `json:"worker"`
	Stream    string     `json:"stream"`
	Consumer  string     `json:"consumer"`
	Program   string     `json:"program"`
	Filters   []string   `json:"filters"`
	Handled   []string   `json:"handled"`
	Chained   []string   `json:"chained"`
	Subjects  string     `json:"subjects"`
	AckWait   Interval   `json:"ack_wait"`
	Consumers []string   `json:"consumers"`
	Known     []string   `json:"known"`
	Scope     []string   `json:"scope"`
	Timeout   Interval   `json:"timeout"`
	Fallback  bool       `json:"fallback"`
	Config    string     `json:"config"`
	Since     *time.Time `json:"since"`      // nil until the declaration has been stored
	StartedAt *time.Time `json:"started_at"` // set by Register

	Listeners  []Listener `json:"listeners,omitempty"`
	Streamless bool       `json:"streamless,omitempty"` // the stream does not exist yet, so there is no consumer to register
}

// Value implements [driver.Valuer]. It encodes d as JSON text.
func (d *Declaration) Value() (driver.Value, error) {
	text, err := json.Marshal(d)
	return string(text), err
}

// Listener is a handler's subject, and one pattern of the events that it listens to.
type Listener struct {
	Subject string `json:"subject"`
	Pattern string `json:"pattern"`
}

// Interval is a duration whose text Postgres accepts as an interval.
type Interval time.Duration

// MarshalText implements [encoding.TextMarshaler]. It uses two units, because PostgreSQL 14 limits each number to 32 bits.
func (i Interval) MarshalText() ([]byte, error) {
	d := time.Duration(i)
	return fmt.Appendf(nil, "%d minutes %d microseconds", d/time.Minute, (d % time.Minute).Microseconds()), nil
}

const registerSQL = `SELECT started_at, prefixes FROM jetbox.register_worker($1::text::jsonb)`

// Register records that a worker is starting, and stores its listeners. It must be called before Declare. It returns the prefixes of the
// idempotency keys by the handlers' subjects, unless the worker has no configuration. If dryRun is true, it stores nothing.
func (d *Declaration) Register(ctx context.Context, db database.DB, dryRun bool) (prefixes map[string]string, err error) {
	errUndo := errors.New("dry run")
	err = database.Transact(ctx, db, func(tx pgx.Tx) error {
		if err := tx.QueryRow(ctx, registerSQL, d).Scan(&d.StartedAt, &prefixes); err != nil || !dryRun {
			return err
		}
		return errUndo
	})
	if err != nil && !errors.Is(err, errUndo) {
		return nil, fmt.Errorf("register the worker: %w", err)
	}
	return prefixes, nil
}

const (
	declareSQL = `SELECT since, contested, jetbox.is_work_queue($2), jetbox.overdue_subjects($2) FROM jetbox.declare_queue($1::text::jsonb)`
	// declarationsSQL adds a declaration with the lowest precedence, which reserves the subjects of removed queues.
	declarationsSQL = `
SELECT consumer, program, filters, handled, scope, ack_wait, fallback, since, jetbox.is_live(d) AS live FROM jetbox.worker_handlers d WHERE stream = $1
UNION ALL SELECT '', '', '{}', jetbox.abandoned_subjects($1), '{}', '0', true, 'epoch', false`
)

// Declare stores or renews d, registers its consumer, and returns the declarations of all workers of its stream.
func (d *Declaration) Declare(ctx context.Context, db database.DB) (all broker.Declared, err error) {
	err = database.Transact(ctx, db, func(tx pgx.Tx) error {
		if err := tx.QueryRow(ctx, declareSQL, d, d.Stream).Scan(&d.Since, &all.Contested, &all.WorkQueue, &all.Overdue); err != nil {
			return fmt.Errorf("declare the worker's handlers: %w", err)
		}
		all.All, err = database.Collect[layout.Declaration](ctx, tx, "read the other workers' handlers", declarationsSQL, d.Stream)
		return err
	})
	return all, err
}

const withdrawSQL = `SELECT jetbox.withdraw_queue($1::text::uuid)`

// Withdraw records that the worker has stopped taking messages.
func (d *Declaration) Withdraw(ctx context.Context, db database.DB) error {
	return database.ExecTx(ctx, db, "withdraw the worker's handlers", withdrawSQL, d.Worker.String())
}
