package transact

import (
	"context"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// joinable decides which queries of a connection may share a batch with BEGIN. pgx closes the connection if it cannot encode an
// argument in the middle of a batch, and a handler's mistake would then look like an outage. The arguments are therefore encoded once
// beforehand, for which Postgres has to describe each query.
type joinable struct {
	described map[string]*pgconn.StatementDescription // the value is nil if Postgres has rejected the query
}

// maxDescribed limits the size of the cache, because a handler may build different SQL for each job.
const maxDescribed = 512

func (j *joinable) accepts(ctx context.Context, conn *pgx.Conn, q *pgx.QueuedQuery) bool {
	if !strings.ContainsAny(q.SQL, " \t\n") && q.SQL != commitSQL { // it may be the name of a prepared statement
		return false
	}
	if len(q.Arguments) > 0 {
		switch q.Arguments[0].(type) {
		case pgx.QueryExecMode, pgx.QueryRewriter, pgx.QueryResultFormats, pgx.QueryResultFormatsByOID:
			return false
		}
	}
	description, known := j.described[q.SQL]
	if !known && ctx.Err() == nil {
		if j.described == nil || len(j.described) == maxDescribed {
			j.described = map[string]*pgconn.StatementDescription{}
		}
		description, _ = conn.PgConn().Prepare(ctx, "", q.SQL, nil) // the caller gets the error when it sends the query
		j.described[q.SQL] = description
	}
	var builder pgx.ExtendedQueryBuilder
	return description != nil && builder.Build(conn.TypeMap(), description, q.Arguments) == nil
}
