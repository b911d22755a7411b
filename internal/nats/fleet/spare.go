package fleet

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
)

// linger is how long a temporary connection stays open for the next query. A member that starts sends three queries in quick succession,
// and opening a connection costs more than any of them.
const linger = 500 * time.Millisecond

// spare holds a temporary connection between two queries.
type spare struct{ conn atomic.Pointer[pgx.Conn] }

// use is like [Config.once], but it reuses the connection of a recent call if that still works.
func (s *spare) use(ctx context.Context, cfg Config, run func(*pgx.Conn) error) (err error) {
	conn := s.conn.Swap(nil)
	if conn == nil || conn.Ping(ctx) != nil {
		hangUp(conn)
		if conn, err = cfg.connect(ctx); err != nil {
			return err
		}
	}
	if err := run(conn); err != nil {
		hangUp(conn)
		return err
	}
	hangUp(s.conn.Swap(conn))
	time.AfterFunc(linger, func() {
		if s.conn.CompareAndSwap(conn, nil) {
			hangUp(conn)
		}
	})
	return nil
}

// drop closes the connection, if there is one.
func (s *spare) drop() { hangUp(s.conn.Swap(nil)) }

// hangUp closes conn unless it is nil.
func hangUp(conn *pgx.Conn) {
	if conn != nil {
		_ = database.Close(context.Background(), conn) // its last statement has finished
	}
}
