package integration_test

// This file has the rules about transactions, which hold for every adapter of every package. To check an adapter, run
// followsTheRulesAboutTransactions with an application whose pool has at most 10 connections to DATABASE_URL, whose option
// url is DIRECT_URL if that is set, and which defines these transactional jobs:
//
//	script   has two attempts.
//	hasty    has one attempt, and a timeout of two seconds.
//	chained  has two attempts, and any job as its next step.
//
// Their payload is {"attempts": [[STEP, ...], ...]}, with the steps of the first attempt and of the second. A step is one of:
//
//	throw     Throw an error with the message "nothing is left".
//	pause     Sleep for 300 ms.
//	hang      Ignore the timeout, and return only once the file $TMPDIR/release exists.
//	huge      Return a string of a million characters.
//	try SQL   Run the statement in the transaction, and ignore any error.
//	keep      Store the transaction in a global variable.
//	kept SQL  Run the statement in the stored transaction, and ignore any error.
//	race SQL  Run the statement repeatedly in the background, until it fails.
//	stray SQL Run the statement in the background just after the handler has returned, and ignore any error.
//	SQL       Run the statement in the transaction.
//
// If the package also opens transactions for the application, the job "direct" has one attempt and is not transactional. It
// runs the steps in such a transaction.

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// transactionRule is a job and its outcome. In a step, "write N" stands for a statement that inserts the effect N.
type transactionRule struct {
	claim, job    string
	first, second string // the steps of each attempt, separated by semicolons
	want          string // a pattern for the effects, the state, and a dead letter's attempts and reason
}

const (
	loseConnection     = "SELECT pg_terminate_backend(pg_backend_pid())"
	loseIdleConnection = "SET LOCAL idle_in_transaction_session_timeout = 1; pause; pause; try " + loseConnection
	failAtCommit       = "INSERT INTO deferred VALUES (1), (1)"
	takeLock           = "LOCK TABLE locked IN SHARE MODE"
	passGate           = "SELECT 1 FROM pg_advisory_xact_lock_shared(1)"
)

var transactionRules = []transactionRule{
	{"a failed attempt is rolled back", "script", "write 1; throw", "write 2", `^\[2\] done`},
	{"the isolation level is READ COMMITTED", "script", "SELECT 1 / (current_setting('transaction_isolation') = 'read committed')::int", "throw", `^\[\] done`},
	{"tx is unusable after a rollback", "script", "keep; throw", "kept write 1; write 2", `^\[2\] done`},
	{"a concurrent branch does not outlive the rollback", "script", "race write 1; race write 1; write 1; throw", "write 2", `^\[2\] done`},
	{"a job commits", "script", "write 1; keep", "throw", `^\[1\] done`},
	{"tx is unusable after that commit", "script", "kept write 1; write 2", "throw", `^\[2\] done`},
	{"a handler may use savepoints", "script", "write 1; SAVEPOINT s; write 2; ROLLBACK TO SAVEPOINT s; write 3", "throw", `^\[1 3\] done`},
	{"a swallowed SQL error fails the attempt", "script", "write 1; try SELECT 1/0", "write 2; try SELECT 1/0", `^\[\] dead 2 .*caught a SQL error`},
	{"a late SQL error does not lose the job", "script", "write 1; stray SELECT 1/0", "write 1", `^\[1\] done`},
	{"a failed commit is retried", "script", "write 1; " + failAtCommit, "write 2", `^\[2\] done`},
	{"a handler's COMMIT is not repeated", "script", "write 1; COMMIT", "write 2", `^\[1\] dead 1 .*COMMIT`},
	{"nor if the handler then throws", "script", "write 1; COMMIT; throw", "write 2", `^\[1\] dead 1 .*COMMIT`},
	{"nor if it begins another transaction", "script", "write 1; COMMIT AND CHAIN; write 2", "write 3", `^\[1\] dead 1 .*COMMIT`},
	{"nor if that transaction fails", "script", "write 1; COMMIT AND CHAIN; SELECT 1/0", "write 2", `^\[1\] dead 1 .*COMMIT`},
	{"a handler's ROLLBACK is not a success", "script", "write 1; ROLLBACK", "write 2", `^\[\] dead 1 .*ROLLBACK`},
	{"a lost connection is retried", "script", "write 1; try " + loseConnection + "; pause; try write 2", "write 3", `^\[3\] done`},
	{"also if it was idle", "script", "write 1; " + loseIdleConnection + "; write 2", "write 3", `^\[3\] done`},
	{"a handler may set a role", "script", "write 1; SET LOCAL ROLE pg_monitor", "throw", `^\[1\] done`},
	{"an oversized result is dropped", "script", "write 1; huge", "throw", `^\[1\] done`},
	{"unless a step needs it", "chained", "write 1; huge", "write 2", `^\[\] dead 1 .*larger than 900000 bytes`},
	{"a timeout interrupts a statement", "hasty", "write 1; SELECT 1 FROM pg_sleep(600)", "", `^\[\] dead 1 .*timeout`},

	{"the application's transaction commits", "direct", "write 1; keep", "", `^\[1\] done`},
	{"it is unusable afterwards", "direct", "kept write 1; write 2", "", `^\[2\] done`},
	{"no branch outlives it", "direct", "race write 1; race write 1; write 1; throw", "", `^\[\] dead 1 .*nothing is left`},
	{"it fails after a swallowed SQL error", "direct", "write 1; try SELECT 1/0", "", `^\[\] dead 1 .*caught a SQL error`},
	{"it reports the truth after a late SQL error", "direct", "write 1; stray SELECT 1/0", "", `^(\[\] dead|\[1\] done)`},
	{"it fails after a ROLLBACK", "direct", "write 1; ROLLBACK", "", `^\[\] dead 1 .*ROLLBACK`},
	{"it fails with its commit", "direct", "write 1; " + failAtCommit, "", `^\[\] dead`},
	{"it fails with its connection", "direct", "write 1; try " + loseConnection + "; pause; try write 2", "", `^\[\] dead`},
	{"it may choose its isolation level", "direct", "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; write 1", "", `^\[1\] done`},
}

// followsTheRulesAboutTransactions checks the rules with one worker. lacks names the jobs and steps that have no
// counterpart in the application's language or framework.
func (d *deployment) followsTheRulesAboutTransactions(lacks ...string) {
	d.exec(`CREATE TABLE deferred (n int UNIQUE DEFERRABLE INITIALLY DEFERRED); CREATE TABLE locked ()`)
	proxy := startFaultyProxy(d.t, d.url)
	d.env = append(d.env, "DIRECT_URL="+d.url, "DATABASE_URL="+proxy.url, `CONFIG={"worker": {"retry_delay": "10ms"}}`)
	worker := d.replica("worker")

	sent := map[string]transactionRule{}
	send := func(rule transactionRule) string {
		id := d.send(rule.job, rule.payload(d.t))
		sent[id] = rule
		return id
	}
	wait := func(id string) {
		testenv.Eventually(d.t, "the job for: "+sent[id].claim, func() bool {
			if hasEnded(worker) {
				d.t.Fatalf("%s: the worker has exited", sent[id].claim)
			}
			return d.count(`SELECT (SELECT count(*) FROM jetbox.inbox WHERE message_id = $1) + count(*) FROM jetbox.dead_letter WHERE message_id = $1`, id) > 0
		})
	}
	for _, rule := range transactionRules {
		if !slices.ContainsFunc(lacks, rule.uses) {
			wait(send(rule))
		}
	}

	const locks = `SELECT count(*) FROM pg_locks JOIN pg_database d ON d.oid = database WHERE relation = 'locked'::regclass AND datname = current_database()`
	d.exec(`CREATE SEQUENCE has_locked`) // unlike the lock, this is still visible after the timeout
	hung := send(transactionRule{"a hung job releases its locks", "hasty", takeLock + "; SELECT nextval('has_locked'); write 1; hang; try write 2", "", `^\[\] dead 1 .*timeout`})
	d.await("true", `SELECT is_called FROM has_locked`)
	d.await("0", locks)
	if err := os.WriteFile(filepath.Join(d.dir, "release"), nil, 0o600); err != nil {
		d.t.Fatal(err)
	}
	wait(hung)

	for ending, want := range map[string]string{"COMMIT": `^\[\] cancelled`, "ROLLBACK": `^\[1\] done`} {
		rule := transactionRule{"a job yields to an open cancellation that ends with " + ending, "script", "write 1; " + takeLock + "; " + passGate, "write 2", want}
		wait(d.cancelWhileFinishing(func() string { return send(rule) }, ending))
	}

	proxy.failedBegins.Store(12) // more than the pool has connections
	proxy.refusals.Store(4)
	for i := range 8 {
		send(transactionRule{fmt.Sprint("a job without a connection uses no attempt, and leaks nothing ", i), "script", "write 1", "write 2", `^\[1\] done`})
	}
	for id := range sent {
		wait(id)
	}
	if left := proxy.failedBegins.Load(); left > 0 {
		d.t.Errorf("the proxy has yet to interrupt %d transactions", left)
	}
	d.await("0", `SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND (state LIKE 'idle in transaction%' OR wait_event = 'PgSleep')`)

	for id, rule := range sent { // only now, so that late effects count too
		got := testenv.Value[string](d.t, d.db, `SELECT format('[%s] %s', (SELECT string_agg(n::text, ' ' ORDER BY n) FROM effect WHERE step = $2),
			coalesce((SELECT format('dead %s %s', attempts, reason) FROM jetbox.dead_letter WHERE message_id = $1), state))
			FROM jetbox.job_status(ARRAY[$1::uuid])`, id, rule.claim)
		if !regexp.MustCompile(rule.want).MatchString(got) {
			d.t.Errorf("%s: got %s, want %s", rule.claim, got, rule.want)
		}
	}
}

// cancelWhileFinishing cancels a job in a transaction that then needs the handler's lock, while the handler is finishing. That
// transaction must not be the victim of a deadlock. The result is the job's ID.
func (d *deployment) cancelWhileFinishing(send func() string, ending string) string {
	conn, err := d.db.Acquire(d.t.Context())
	if err != nil {
		d.t.Fatal(err)
	}
	defer conn.Release()
	run := func(sql string) {
		if _, err := conn.Exec(d.t.Context(), sql); err != nil {
			d.t.Fatalf("%s: %v", sql, err)
		}
	}
	const waitingSQL = `SELECT count(*) FROM pg_locks JOIN pg_database d ON d.oid = database
		WHERE datname = current_database() AND locktype = 'advisory' AND (classid, objid) = (0, 1) AND NOT granted`
	run(`SELECT pg_advisory_lock(1)`)
	id := send()
	d.await("1", waitingSQL)
	run(`BEGIN; SET LOCAL lock_timeout = 0; SELECT jetbox.cancel('` + id + `'); SELECT pg_advisory_unlock(1); LOCK TABLE locked; ` + ending)
	return id
}

func (r transactionRule) uses(jobOrStep string) bool {
	return r.job == jobOrStep || strings.Contains("; "+r.first+"; "+r.second, "; "+jobOrStep)
}

func (r transactionRule) payload(t *testing.T) string {
	t.Helper()
	insert := fmt.Sprintf(`INSERT INTO effect (step, n) VALUES ('%s', $1)`, strings.ReplaceAll(r.claim, "'", "''"))
	steps := func(text string) []string {
		return strings.Split(regexp.MustCompile(`write (\d)`).ReplaceAllString(text, insert), "; ")
	}
	payload, err := json.Marshal(map[string][][]string{"attempts": {steps(r.first), steps(r.second)}})
	if err != nil {
		t.Fatal(err)
	}
	return string(payload)
}

// faultyProxy forwards connections to Postgres, except for the number of faults that a test has asked for.
type faultyProxy struct {
	url          string
	refusals     atomic.Int64 // new connections to close
	failedBegins atomic.Int64 // connections to close when they begin a transaction

	mu   sync.Mutex
	sent map[net.Conn][]byte // everything that each client has sent
}

func startFaultyProxy(t *testing.T, database string) *faultyProxy {
	t.Helper()
	address, err := url.Parse(database)
	if err != nil {
		t.Fatal(err)
	}
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	target := address.Host
	address.Host = listener.Addr().String()
	proxy := &faultyProxy{url: address.String(), sent: map[net.Conn][]byte{}}
	var running sync.WaitGroup
	t.Cleanup(func() {
		_ = listener.Close()
		running.Wait()
	})
	running.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			running.Go(func() { proxy.forward(client, target) })
		}
	})
	return proxy
}

var beginStatement = regexp.MustCompile(`(?i)(begin|start transaction)[ ;\x00]`)

// loseReplyToCommit is a marker. If a transaction contains it, the proxy closes the client's connection when it forwards that transaction's COMMIT.
const loseReplyToCommit = "lose the reply"

// forward reports every error to the client by closing its connection.
func (p *faultyProxy) forward(client net.Conn, target string) {
	defer func() { _ = client.Close() }()
	if p.refusals.Add(-1) >= 0 {
		return
	}
	server, err := net.Dial("tcp", target)
	if err != nil {
		return
	}
	defer func() { _ = server.Close() }()
	go func() {
		_, _ = io.Copy(client, server)
		_ = client.Close()
	}()
	buffer := make([]byte, 1<<16)
	for losesReply := false; ; {
		n, err := client.Read(buffer)
		if err != nil || beginStatement.Match(buffer[:n]) && p.failedBegins.Add(-1) >= 0 {
			return
		}
		losesReply = bytes.Contains(buffer[:n], []byte(loseReplyToCommit)) || losesReply && !beginStatement.Match(buffer[:n])
		if losesReply && commitStatement.Match(buffer[:n]) {
			_ = client.Close()
		}
		p.mu.Lock()
		p.sent[client] = append(p.sent[client], buffer[:n]...)
		p.mu.Unlock()
		if _, err := server.Write(buffer[:n]); err != nil {
			return
		}
	}
}
