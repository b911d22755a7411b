package inbox_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/jetboxhq/jetbox"
	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/wait"
)

// reusingPooler is a pooler in transaction mode that behaves like PgDog and PgCat: if a client disconnects inside a transaction, it
// rolls back and reuses the session. It fails the test if a session that it is about to reuse has changed.
type reusingPooler struct {
	t         *testing.T
	server    *pgconn.Config
	abandoned atomic.Int32 // the sessions that it has rolled back and inspected

	mu   sync.Mutex
	idle []*pgconn.PgConn
}

// sessionStateSQL describes a session. Its result equals the constant untouched if no client has changed a reusingPooler's session.
const (
	sessionStateSQL = `SELECT concat_ws(' ', current_setting('work_mem'), current_setting('role'), nullif(current_setting('app.tenant', true), ''),
	nullif(current_setting('enable_sort'), 'on'), to_regclass('staging'), (SELECT pg_listening_channels()), (SELECT name FROM pg_cursors WHERE is_holdable),
	(SELECT 'locked' FROM pg_locks WHERE pid = pg_backend_pid() AND locktype = 'advisory' AND objid = 77))`
	untouched = "777kB none"
)

// startReusingPooler returns a reusingPooler for the database of e, and a pool that connects through it.
func (e *env) startReusingPooler(t *testing.T) (*reusingPooler, *pgxpool.Pool) {
	t.Helper()
	p := &reusingPooler{t: t, server: &e.db.Config().ConnConfig.Config}
	p.server.AfterConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		return conn.Exec(ctx, `SET work_mem = 777; SET idle_session_timeout = 0`).Close()
	}
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var clients sync.WaitGroup
	clients.Go(func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			clients.Go(func() { p.serve(client) })
		}
	})
	t.Cleanup(func() {
		_ = listener.Close()
		clients.Wait()
		for _, session := range p.idle {
			_ = session.Close(context.Background())
		}
	})
	cfg, err := pgxpool.ParseConfig(fmt.Sprintf("postgres://%s@%s/%s?sslmode=disable&default_query_exec_mode=cache_describe", p.server.User, listener.Addr(), p.server.Database))
	if err != nil {
		t.Fatal(err)
	}
	return p, e.open(cfg)
}

// serve relays one round trip of the client at a time, until the client disconnects.
func (p *reusingPooler) serve(conn net.Conn) {
	defer conn.Close()
	client := pgproto3.NewBackend(conn, conn)
	if _, err := client.ReceiveStartupMessage(); err != nil {
		return
	}
	session := p.take()
	if session == nil {
		return
	}
	client.Send(&pgproto3.AuthenticationOk{})
	for _, name := range []string{"server_version", "client_encoding", "standard_conforming_strings", "session_authorization"} {
		client.Send(&pgproto3.ParameterStatus{Name: name, Value: session.ParameterStatus(name)})
	}
	client.Send(&pgproto3.ReadyForQuery{TxStatus: 'I'})
	for {
		if session != nil && session.TxStatus() == 'I' {
			p.release(session)
			session = nil
		}
		_ = client.Flush() // if the client has gone, the next read fails
		request := receiveRequest(client)
		if request == nil {
			break
		}
		if session == nil {
			if session = p.take(); session == nil {
				return
			}
		}
		if err := relay(request, session, client); err != nil {
			p.t.Error(err)
			return
		}
	}
	if session != nil {
		if err := session.Exec(context.Background(), `ROLLBACK`).Close(); err != nil {
			p.t.Error(err)
		}
		p.release(session)
		p.abandoned.Add(1)
	}
}

// receiveRequest returns the messages of the client's next round trip, or nil if it has disconnected.
func receiveRequest(client *pgproto3.Backend) (request []byte) {
	for {
		message, err := client.Receive()
		if err == nil {
			request, err = message.Encode(request)
		}
		if err != nil {
			return nil
		}
		switch message.(type) {
		case *pgproto3.Terminate:
			return nil
		case *pgproto3.Query, *pgproto3.Sync:
			return request
		}
	}
}

func relay(request []byte, session *pgconn.PgConn, client *pgproto3.Backend) error {
	if _, err := session.Conn().Write(request); err != nil {
		return err
	}
	for {
		message, err := session.ReceiveMessage(context.Background())
		if err != nil {
			return err
		}
		client.Send(message)
		if _, done := message.(*pgproto3.ReadyForQuery); done {
			return nil
		}
	}
}

// take returns an idle or new session, or nil after it has failed the test.
func (p *reusingPooler) take() (session *pgconn.PgConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if n := len(p.idle); n > 0 {
		session, p.idle = p.idle[n-1], p.idle[:n-1]
		return session
	}
	session, err := pgconn.ConnectConfig(context.Background(), p.server)
	if err != nil {
		p.t.Error(err)
	}
	return session
}

func (p *reusingPooler) release(session *pgconn.PgConn) {
	if results, err := session.Exec(context.Background(), sessionStateSQL).ReadAll(); err != nil {
		p.t.Error(err)
	} else if state := string(results[0].Rows[0][0]); state != untouched {
		p.t.Errorf("the pooler's next client would find %q, want %q", state, untouched)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.idle = append(p.idle, session)
}

// changesSQL changes a session in ways that a rollback would undo. lockSQL is a change that it would not undo.
const (
	changesSQL = `SELECT set_config('app.tenant', 'a', false); SET work_mem = 999; SET enable_sort = off; CREATE TEMP TABLE staging (); LISTEN news;
	DECLARE kept CURSOR WITH HOLD FOR SELECT 1; SET ROLE pg_monitor`
	lockSQL = `SELECT pg_advisory_lock_shared(77)`
)

func TestWorker_LeavesNothingToAPoolerThatReusesAbandonedSessions(t *testing.T) {
	t.Parallel()
	lock := func(ctx context.Context, tx pgx.Tx) error {
		_, err := tx.Exec(ctx, lockSQL)
		return err
	}
	for name, tt := range map[string]struct {
		end   func(context.Context, pgx.Tx) error
		fails bool
		slow  bool
	}{
		"success": {end: lock},
		"error":   {fails: true, end: func(ctx context.Context, tx pgx.Tx) error { return errors.Join(lock(ctx, tx), errTest) }},
		"failed statement": {fails: true, end: func(ctx context.Context, tx pgx.Tx) error {
			_, err := tx.Exec(ctx, lockSQL+`; SELECT 1 / 0`)
			return err
		}},
		"unread rows": {fails: true, end: func(ctx context.Context, tx pgx.Tx) error {
			_, err := tx.Query(ctx, `SELECT 1`) //nolint:sqlclosecheck // the mistake under test
			return err
		}},
		"timeout between statements": {fails: true, slow: true, end: func(ctx context.Context, tx pgx.Tx) error {
			err := lock(ctx, tx)
			<-ctx.Done()
			return errors.Join(err, ctx.Err())
		}},
		"timeout in a statement": {fails: true, slow: true, end: func(ctx context.Context, tx pgx.Tx) error {
			_, err := tx.Exec(ctx, `SELECT pg_sleep(2)`)
			return errors.Join(err, ctx.Err())
		}},
		"abandoned handler": {fails: true, slow: true, end: func(_ context.Context, tx pgx.Tx) error {
			for {
				if _, err := tx.Exec(context.Background(), `SELECT pg_sleep(0.05)`); err != nil {
					return err
				}
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			if tt.slow {
				testenv.Slow(t)
			}
			t.Parallel()
			e := newEnv(t)
			pooler, db := e.startReusingPooler(t)
			cfg := e.config()
			if cfg.MaxAttempts = 1; tt.slow {
				cfg.HandlerTimeout = time.Second
			}
			id := e.publish("n", "1")
			e.startOn(db, e.dial, cfg, inbox.OnTx(jetbox.Subject[int](e.subject("n")), func(ctx context.Context, tx pgx.Tx, _ inbox.Message[int]) (none, error) {
				if _, err := tx.Exec(ctx, changesSQL); err != nil {
					t.Error(err)
				}
				return none{}, tt.end(ctx, tx)
			}))
			e.eventuallySettled()
			testenv.Eventually(t, "the pooler to inspect the handler's session", func() bool { return pooler.abandoned.Load() > 0 })
			if tt.fails {
				e.letter(id)
			} else {
				e.wantNoTrace()
			}
		})
	}
}

func TestWorker_GivesEachJobAnUntouchedSessionOfAFullPooler(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	e := newEnv(t)
	bouncer := testenv.StartPgBouncer(t, e.db.Config().ConnConfig, "transaction", 10, "connect_query='SET app.region = home; SET work_mem = 777'", "max_client_conn = 12")
	cfg, err := pgxpool.ParseConfig(bouncer.URL + "&default_query_exec_mode=cache_describe")
	if err != nil {
		t.Fatal(err)
	}
	workerConfig, log := e.journaled()
	e.startOn(e.open(cfg), e.dial, workerConfig, inbox.OnTx(jetbox.Subject[int](e.subject("n")), func(ctx context.Context, tx pgx.Tx, _ inbox.Message[int]) (found string, err error) {
		if err = tx.QueryRow(ctx, sessionStateSQL+` || ' ' || current_setting('app.region')`).Scan(&found); err == nil {
			_, err = tx.Exec(ctx, changesSQL)
		}
		return found, err
	}))
	e.publishNumbers(1, noKey)
	e.eventuallySettled()
	var isFull atomic.Bool
	application, stop := context.WithCancel(t.Context())
	defer stop()
	testenv.Start(t, func(context.Context) error { // the application takes every connection slot that becomes free
		for wait.Sleep(application, time.Millisecond) {
			conn, err := pgconn.Connect(application, bouncer.URL)
			if isFull.Store(database.IsOutOfConnections(err)); err == nil {
				context.AfterFunc(application, func() { _ = conn.Close(context.Background()) })
			}
		}
		return nil
	})
	testenv.Eventually(t, "the pooler to be full", isFull.Load)
	e.publishNumbers(30, noKey)
	testenv.Eventually(t, "the jobs to wait or to finish", func() bool {
		return log.has("jobs are waiting", "no more connections allowed") || query[int](e, `SELECT count(*) FROM jetbox.inbox`) == 31
	})
	stop()
	e.eventuallySettled()
	e.wantCount(31, "jobs that found only the pooler's settings", `SELECT count(*) FROM jetbox.inbox WHERE result #>> '{}' = $1`, untouched+" home")
	e.wantNoTrace()
}
