package pool

import (
	"bytes"
	"context"
	"io"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"weak"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

// The statements of the AfterConnect hooks are recorded as they are sent, so that they can be repeated after a reset. Calling the hooks
// again would also repeat what they do in Go, such as adding to the connection's type map.

// statement is a statement as a hook has sent it.
type statement struct {
	sql     string
	types   []uint32
	formats []int16
	args    [][]byte

	copies bool   // it is a COPY FROM STDIN
	rows   []byte // the input of the COPY
}

// recorder collects the statements that a connection sends while its hooks are running.
type recorder struct {
	on atomic.Bool

	mu        sync.Mutex // pgx sends the input of a COPY from another goroutine
	prepared  map[string]statement
	sent      []statement
	succeeded int // how many statements were sent before the current round trip
}

const recorderKey = "jetbox.recorder"

// addRecorder changes the callbacks of a configuration, so that each of its connections gets a recorder. It also records the
// statements that afterConnect sends.
func addRecorder(buildFrontend *pgconn.BuildFrontendFunc, afterConnect *pgconn.AfterConnectFunc, onPgError *pgconn.PgErrorHandler) {
	build, hook, onError := *buildFrontend, *afterConnect, *onPgError
	var recorders sync.Map // keyed by frontend, because BuildFrontend does not receive the connection
	*buildFrontend = func(in io.Reader, out io.Writer) *pgproto3.Frontend {
		r := &recorder{prepared: map[string]statement{}}
		frontend := build(in, io.MultiWriter(r, out))
		key := weak.Make(frontend)
		recorders.Store(key, r)
		runtime.AddCleanup(frontend, recorders.Delete, any(key))
		return frontend
	}
	*onPgError = func(conn *pgconn.PgConn, e *pgconn.PgError) bool {
		if r, ok := conn.CustomData()[recorderKey].(*recorder); ok && r.on.Load() { // a hook may ignore the error, such as for an optional type
			r.mu.Lock()
			r.sent = r.sent[:r.succeeded]
			r.mu.Unlock()
		}
		return onError == nil || onError(conn, e)
	}
	*afterConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		conn.CustomData()[recorderKey], _ = recorders.Load(weak.Make(conn.Frontend()))
		defer record(conn)()
		if hook == nil {
			return nil
		}
		return hook(ctx, conn)
	}
}

// record records the statements of conn until stop is called.
func record(conn *pgconn.PgConn) (stop func()) {
	r := conn.CustomData()[recorderKey].(*recorder)
	r.on.Store(true)
	return func() { r.on.Store(false) }
}

// recorded returns a hook that records the statements of hook, which may be nil.
func recorded(hook func(context.Context, *pgx.Conn) error) func(context.Context, *pgx.Conn) error {
	return func(ctx context.Context, conn *pgx.Conn) error {
		if hook == nil {
			return nil
		}
		defer record(conn.PgConn())()
		return hook(ctx, conn)
	}
}

// Write receives the messages of one round trip, or a part of the input of a COPY.
func (r *recorder) Write(messages []byte) (int, error) {
	if !r.on.Load() {
		return len(messages), nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	var statements []statement
	in := pgproto3.NewBackend(bytes.NewReader(messages), nil)
	for message, err := in.Receive(); err == nil; message, err = in.Receive() {
		switch m := message.(type) {
		case *pgproto3.Query:
			statements = append(statements, statement{sql: m.String})
		case *pgproto3.Parse:
			r.prepared[m.Name] = statement{sql: m.Query, types: slices.Clone(m.ParameterOIDs)}
		case *pgproto3.Bind:
			s := r.prepared[m.PreparedStatement]
			s.formats = slices.Clone(m.ParameterFormatCodes)
			for _, arg := range m.Parameters {
				s.args = append(s.args, bytes.Clone(arg))
			}
			statements = append(statements, s)
		case *pgproto3.CopyData: // pgx writes each message of a COPY separately
			r.addRows(m.Data)
			return len(messages), nil
		case *pgproto3.CopyDone, *pgproto3.CopyFail:
			r.addRows(nil)
			return len(messages), nil
		}
	}
	r.succeeded = len(r.sent)
	if !isSentByPgx() {
		r.sent = append(r.sent, statements...)
	}
	return len(messages), nil
}

// addRows appends rows to the input of the running COPY, unless that COPY has already failed.
func (r *recorder) addRows(rows []byte) {
	if len(r.sent) > r.succeeded {
		s := &r.sent[len(r.sent)-1]
		s.copies, s.rows = true, append(s.rows, rows...)
	}
}

// pgxOwn lists the methods whose statements serve only pgx, and are not repeated. DeallocateAll would remove statements that pgx
// has prepared since.
var pgxOwn = []string{
	"github.com/jackc/pgx/v5.(*Conn).LoadType",
	"github.com/jackc/pgx/v5.(*Conn).LoadTypes",
	"github.com/jackc/pgx/v5.(*Conn).DeallocateAll",
	"github.com/jackc/pgx/v5/pgconn.(*PgConn).Ping",
}

// isSentByPgx reports whether one of pgxOwn is among its callers. Matching the text of a statement would be unreliable, because
// it varies with the versions of pgx and Postgres.
func isSentByPgx() bool {
	var callers [32]uintptr
	frames := runtime.CallersFrames(callers[:runtime.Callers(0, callers[:])])
	for {
		frame, more := frames.Next()
		if found := slices.Contains(pgxOwn, frame.Function); found || !more {
			return found
		}
	}
}

// startSession gives conn its Session, after its last hook has run.
func startSession(conn *pgconn.PgConn) {
	r := conn.CustomData()[recorderKey].(*recorder)
	conn.CustomData()[sessionKey] = &Session{setUp: r.sent}
}

// repeat runs the statements in order.
func repeat(ctx context.Context, conn *pgconn.PgConn, statements []statement) (err error) {
	for _, s := range statements {
		switch {
		case s.copies:
			_, err = conn.CopyFrom(ctx, bytes.NewReader(s.rows), s.sql)
		case len(s.args) == 0: // the text may consist of several statements
			err = conn.Exec(ctx, s.sql).Close()
		default:
			_, err = conn.ExecParams(ctx, s.sql, s.args, s.types, s.formats, nil).Close()
		}
		if err != nil {
			return err
		}
	}
	return nil
}
