package transact

import (
	"context"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"

	"github.com/jetboxhq/jetbox/inbox/internal/store"
	"github.com/jetboxhq/jetbox/internal/database"
)

// statements tracks which statements can be sent in one batch with the savepoint that precedes them. In a batch, a statement can fail in
// two ways that the savepoint does not cover: pgx prepares new statements before it runs the first one, and it closes the connection if it
// cannot encode an argument. So a statement is safe only if it has run on this connection before, and its arguments can be encoded.
type statements struct {
	conn      *pgx.Conn
	cached    bool                                    // pgx caches the statements of this connection
	described map[string]*pgconn.StatementDescription // nil for a text that is not a single statement
	builder   pgx.ExtendedQueryBuilder
	args      []any // a buffer for isSafe
}

// maxStatements limits the size of statements.described. It is well below the size of pgx's cache.
const maxStatements = 200

func statementsOf(conn *pgx.Conn) *statements {
	const key = "jetbox.statements"
	s, ok := conn.PgConn().CustomData()[key].(*statements)
	if !ok {
		mode := conn.Config().DefaultQueryExecMode
		cached := mode == pgx.QueryExecModeCacheStatement || mode == pgx.QueryExecModeCacheDescribe
		s = &statements{conn: conn, cached: cached, described: map[string]*pgconn.StatementDescription{}}
		conn.PgConn().CustomData()[key] = s
	}
	return s
}

func (s *statements) isSafe(q *pgx.QueuedQuery) bool {
	description := s.described[q.SQL]
	if description == nil || hasOptions(q) || len(q.Arguments) != len(description.ParamOIDs) {
		return false
	}
	s.args = append(s.args[:0], q.Arguments...)
	defer clear(s.args)
	for i, arg := range s.args {
		if _, ok := arg.(uuid.UUID); ok && description.ParamOIDs[i] == pgtype.UUIDOID {
			s.args[i] = nil // encoding it cannot fail, and is slow
		}
	}
	return s.builder.Build(s.conn.TypeMap(), description, s.args) == nil
}

// learn describes the new statements among queries, which are about to run. The transaction must have no changes since the last savepoint,
// because learn may roll back to it.
func (s *statements) learn(ctx context.Context, queries []*pgx.QueuedQuery) error {
	for _, q := range queries {
		if _, known := s.described[q.SQL]; known || !s.cached || hasOptions(q) || len(s.described) >= maxStatements {
			continue
		}
		description, err := s.conn.PgConn().Prepare(ctx, "", q.SQL, nil)
		if s.described[q.SQL] = description; err != nil { // if the statement is wrong, running it reports that
			return database.Exec(ctx, s.conn, "undo", store.UndoSQL)
		}
	}
	return nil
}

// hasOptions reports whether the first argument of q tells pgx how to run it.
func hasOptions(q *pgx.QueuedQuery) bool {
	if len(q.Arguments) == 0 {
		return false
	}
	switch q.Arguments[0].(type) {
	case pgx.QueryRewriter, pgx.QueryExecMode, pgx.QueryResultFormats, pgx.QueryResultFormatsByOID:
		return true
	}
	return false
}
