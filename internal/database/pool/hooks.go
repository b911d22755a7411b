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
}

// recorder collects the statements that a connection sends while its hooks are running.
type recorder struct {
	on        atomic.Bool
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
			r.sent = r.sent[:r.succeeded]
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

// Write receives the messages of one round trip.
func (r *recorder) Write(messages []byte) (int, error) {
	if !r.on.Load() {
		return len(messages), nil
	}
	r.succeeded = len(r.sent)
	in := pgproto3.NewBackend(bytes.NewReader(messages), nil)
	for message, err := in.Receive(); err == nil; message, err = in.Receive() {
		switch m := message.(type) {
		case *pgproto3.Query:
			r.sent = append(r.sent, statement{sql: m.String})
		case *pgproto3.Parse:
			r.prepared[m.Name] = statement{sql: m.Query, types: slices.Clone(m.ParameterOIDs)}
		case *pgproto3.Bind:
			s := r.prepared[m.PreparedStatement]
			s.formats = slices.Clone(m.ParameterFormatCodes)
			for _, arg := range m.Parameters {
				s.args = append(s.args, bytes.Clone(arg))
			}
			r.sent = append(r.sent, s)
		}
	}
	return len(messages), nil
}

// startSession gives conn its Session, after its last hook has run.
func startSession(conn *pgconn.PgConn, last *spare) {
	r := conn.CustomData()[recorderKey].(*recorder)
	conn.CustomData()[sessionKey] = &Session{setUp: r.sent, spare: last}
}

// repeat runs the statements in order.
func repeat(ctx context.Context, conn *pgconn.PgConn, statements []statement) (err error) {
	for _, s := range statements {
		if len(s.args) == 0 { // the text may consist of several statements
			err = conn.Exec(ctx, s.sql).Close()
		} else {
			_, err = conn.ExecParams(ctx, s.sql, s.args, s.types, s.formats, nil).Close()
		}
		if err != nil {
			return err
		}
	}
	return nil
}
