package inbox_test

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox"
	"github.com/jetboxhq/jetbox/inbox"
	"github.com/jetboxhq/jetbox/internal/job/wire"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

// begin is a transaction of a role that may do nothing but claim and fail.
// begin has the isolation level in which a second claim waits for the first one, and then answers. In a higher one it
// gets a serialization failure, as all that meets there.
func begin(t *testing.T, db *pgxpool.Pool) pgx.Tx {
	t.Helper()
	tx, err := db.BeginTx(t.Context(), pgx.TxOptions{IsoLevel: pgx.ReadCommitted})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = tx.Rollback(context.Background()) }) // unless the test has ended it
	if _, err := tx.Exec(t.Context(), `SET LOCAL ROLE jetbox_consumer`); err != nil {
		t.Fatal(err)
	}
	return tx
}

const claimSQL = `SELECT jetbox.claim('w', $1, 'jobs.a')`

func claims(t *testing.T, tx pgx.Tx, id string) (claimed bool) {
	t.Helper()
	if err := tx.QueryRow(t.Context(), claimSQL, id).Scan(&claimed); err != nil {
		t.Fatalf("claim %s: %v", id, err)
	}
	return claimed
}

func commit(t *testing.T, tx pgx.Tx) {
	t.Helper()
	if err := tx.Commit(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func TestClaim_IsTrueOnceWhateverTheHeaderLooksLike(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	for _, id := range []string{uuid.Must(uuid.NewV7()).String(), uuid.NewString(), "order-17"} {
		tx := begin(t, db)
		if !claims(t, tx, id) || claims(t, tx, id) {
			t.Errorf("%s: want true, then false", id)
		}
		if err := tx.Rollback(t.Context()); err != nil {
			t.Fatal(err)
		}
		tx = begin(t, db)
		if !claims(t, tx, id) {
			t.Errorf("%s: false after a rollback", id)
		}
		commit(t, tx)
		again := []string{id}
		if _, err := uuid.Parse(id); err == nil {
			again = append(again, id+"#r1", id+"#rJOBS-2")
		}
		for _, header := range again {
			if claims(t, begin(t, db), header) {
				t.Errorf("%s: true after a commit", header)
			}
		}
	}
}

func TestSetResult_IsForAMessageThatThisTransactionHasClaimed(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	id := uuid.Must(uuid.NewV7())
	const setResult = `SELECT jetbox.set_result('w', $1, '{"parcel": 7}')`
	refused := func(when string, tx pgx.Tx) {
		t.Helper()
		_, err := tx.Exec(t.Context(), setResult, id.String())
		if e, ok := errors.AsType[*pgconn.PgError](err); !ok || !strings.Contains(e.Message, "has not claimed message "+id.String()) {
			t.Errorf("set_result %s = %v, want it refused", when, err)
		}
	}
	refused("before claim", begin(t, db))
	tx := begin(t, db)
	claims(t, tx, id.String())
	if _, err := tx.Exec(t.Context(), setResult, id.String()); err != nil {
		t.Fatal(err)
	}
	commit(t, tx)
	var result string
	if err := db.QueryRow(t.Context(), `SELECT result FROM jetbox.message_status($1)`, id).Scan(&result); err != nil || result != `{"parcel": 7}` {
		t.Errorf("result = %s, %v", result, err)
	}
	refused("of another transaction's message", begin(t, db))
}

// A message that has waited in jetbox.waiting has no turn in a transaction of its own.
func TestClaim_AsksForTheTurnOfAMessageThatWaits(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	id := uuid.Must(uuid.NewV7())
	if _, err := db.Exec(t.Context(), `INSERT INTO jetbox.waiting (id, message_id, pattern, line, subject, payload, due_at)
		VALUES (1, $1, 'jobs.a', 'k', 'jobs.a', '1', now())`, id); err != nil {
		t.Fatal(err)
	}
	if claims(t, begin(t, db), id.String()) {
		t.Error("claim = true for a message that still waits for its turn")
	}
}

func TestClaim_WaitsForTheFirstOnesEnd(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	for _, committed := range []bool{true, false} {
		id := uuid.Must(uuid.NewV7()).String()
		first, second := begin(t, db), begin(t, db)
		claims(t, first, id)
		answer := make(chan bool, 1)
		go func() { answer <- claims(t, second, id) }()
		select {
		case <-answer:
			t.Fatal("the second did not wait")
		case <-time.After(100 * time.Millisecond):
		}
		end := first.Rollback
		if committed {
			end = first.Commit
		}
		if err := end(t.Context()); err != nil {
			t.Fatal(err)
		}
		if got := <-answer; got == committed {
			t.Errorf("the first one committed: %t, and the second claims: %t", committed, got)
		}
	}
}

func TestClaim_RefusesAMessageThatTheInboxCannotKnow(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	for id, want := range map[string]string{
		"":                                     "has no ID",
		"01890a5d-ac96-774b-bcce-b302099a8057": "dated 2023-06-30, which is outside the range that the inbox covers",
	} {
		_, err := begin(t, db).Exec(t.Context(), claimSQL, id)
		if e, ok := errors.AsType[*pgconn.PgError](err); !ok || e.Code != "22023" || !strings.Contains(e.Message, want) {
			t.Errorf("claim(%q) = %v, want %q", id, err, want)
		}
	}
	_, dead := attempt(t, db, "01890a5d-ac96-774b-bcce-b302099a8057", 5)
	if dead != "its ID is too old or too new to know whether it was processed" {
		t.Errorf("fail answers %q", dead)
	}
}

// An acknowledgement follows: the session's setting must not make the COMMIT a promise.
func TestClaim_MakesTheCommitDurable(t *testing.T) {
	t.Parallel()
	tx := begin(t, testenv.Database(t))
	if _, err := tx.Exec(t.Context(), `SET LOCAL synchronous_commit = off`); err != nil {
		t.Fatal(err)
	}
	claims(t, tx, uuid.NewString())
	var got string
	if err := tx.QueryRow(t.Context(), `SHOW synchronous_commit`).Scan(&got); err != nil || got != "on" {
		t.Errorf("synchronous_commit = %s, %v, want on", got, err)
	}
}

// What Go and SQL make of an ID decides whether a duplicate is seen.
func TestClaim_FindsTheSameRowAsAWorker(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	for _, id := range []string{
		"order-17", "JOBS/17/1766360000123", "a#r1", "Grüße", "01890A5D-AC96-774B-BCCE-B302099A8057", uuid.NewString(), uuid.Nil.String(),
		uuid.Must(uuid.NewV7()).String(), "00000000-0000-7000-8000-000000000000", "01890a5d-ac96-774b-ffff-b302099a8057",
	} {
		env := wire.Decode(nats.Header{wire.MessageIDHeader: {id}}, "")
		day := "-infinity"
		if env.ID.Version() == 7 && env.ID.Variant() == uuid.RFC4122 {
			sec, _ := env.ID.Time().UnixTime()
			day = time.Unix(sec, 0).UTC().Format(time.DateOnly)
		}
		var got string
		err := db.QueryRow(t.Context(), `SELECT concat_ws(' ', u, jetbox.inbox_day(u)) FROM jetbox.message_uuid($1) u`, id).Scan(&got)
		if want := fmt.Sprint(env.ID, " ", day); err != nil || got != want {
			t.Errorf("%s: %s, %v, want %s", id, got, err, want)
		}
	}
}

const (
	body    = `{"n":  17}`
	headers = `{"Nats-Msg-Id": "x", "Jetbox-Key": "k", "traceparent": ["00-1"], "X-Many": ["a", "b"]}`
)

func attempt(t *testing.T, db *pgxpool.Pool, id string, most int) (retry *int, dead string) {
	t.Helper()
	tx := begin(t, db)
	var why *string
	err := tx.QueryRow(t.Context(), `SELECT * FROM jetbox.fail('w', $1, 'jobs.a', $2, $3, $4, max_attempts => $5)`,
		id, "no route\nat line 3", []byte(body), headers, most).Scan(&retry, &why)
	if err != nil {
		t.Fatal(err)
	}
	commit(t, tx)
	if (retry == nil) == (why == nil) {
		t.Fatalf("retry_ms, dead = %v, %v, want one of them", retry, why)
	}
	if why != nil {
		dead = *why
	}
	return retry, dead
}

func TestFail_AsksForLongerWaitsAndThenKeepsTheMessageAsADeadLetter(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	id := uuid.Must(uuid.NewV7()).String()
	for n, least := range []int{500, 1000, 2000} {
		if retry, dead := attempt(t, db, id, 4); dead != "" || *retry < least || *retry > 2*least {
			t.Errorf("attempt %d: %v, %q, want between %d and %d ms", n+1, retry, dead, least, 2*least)
		}
	}
	if _, dead := attempt(t, db, id+"#r7", 4); dead != "attempt 4 of 4 failed: no route" {
		t.Errorf("the last attempt answers %q", dead)
	}
	if claims(t, begin(t, db), id) {
		t.Error("a dead letter can be claimed")
	}
	var letter, errs string
	if err := db.QueryRow(t.Context(), `SELECT concat_ws('|', message_id, subject, key, headers, payload, attempts, reason), errors::text
		FROM jetbox.dead_letter WHERE consumer = 'w'`).Scan(&letter, &errs); err != nil {
		t.Fatal(err)
	}
	if want := id + `|jobs.a|k|{"X-Many": "a, b", "traceparent": "00-1"}|` + body + `|4|attempt 4 of 4 failed: no route`; letter != want {
		t.Errorf("letter = %s, want %s", letter, want)
	}
	var attempts []struct {
		Attempt int
		At      time.Time
		Error   string
	}
	if err := json.Unmarshal([]byte(errs), &attempts); err != nil || len(attempts) != 4 || attempts[3].Attempt != 4 || attempts[0].Error != "no route\nat line 3" {
		t.Errorf("errors = %s, %v", errs, err)
	}
	var left int
	if err := db.QueryRow(t.Context(), `SELECT (SELECT count(*) FROM jetbox.failed_attempt) + (SELECT count(*) FROM jetbox.inbox)`).Scan(&left); err != nil || left != 0 {
		t.Errorf("%d rows are left of a dead message, %v", left, err)
	}
}

// The answer to a COMMIT may get lost: the consumer then takes for failed what is done.
func TestFail_MakesNoDeadLetterOfWhatIsDone(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	id := uuid.NewString()
	tx := begin(t, db)
	claims(t, tx, id)
	commit(t, tx)
	if retry, dead := attempt(t, db, id, 1); retry == nil {
		t.Errorf("dead: %q, want another delivery", dead)
	}
	tx = begin(t, db)
	if claims(t, tx, id) {
		t.Error("claimed twice")
	}
	commit(t, tx)
	var left int
	if err := db.QueryRow(t.Context(), `SELECT count(*) FROM jetbox.failed_attempt`).Scan(&left); err != nil || left != 0 {
		t.Errorf("%d failed attempts are left, %v", left, err)
	}
}

func TestFail_KeepsABodyThatIsNoJSONAsBytes(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	for name, tt := range map[string]struct{ headers, body string }{
		"text":       {`{"Content-Type": "text/plain"}`, `{}`},
		"broken":     {`{}`, `{`},
		"not UTF-8":  {`null`, "\"\xff\""},
		"too deep":   {`{}`, strings.Repeat("[", 200_000)},
		"no headers": {`{}`, ``},
	} {
		id := uuid.NewString()
		if _, err := db.Exec(t.Context(), `SELECT jetbox.fail('w', $1, 's', NULL, $2, $3, 1)`, id, []byte(tt.body), tt.headers); err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		var got []byte
		if err := db.QueryRow(t.Context(), `SELECT payload_bytes FROM jetbox.dead_letter WHERE message_id = $1`, id).Scan(&got); err != nil || string(got) != tt.body || got == nil {
			t.Errorf("%s: %.20q, %v, want %.20q", name, got, err, tt.body)
		}
	}
}

// ownConsumer is a consumer as a reader of the package writes it, with pgx or with database/sql.
func (e *env) ownConsumer(sql *sql.DB, handle func(tx pgx.Tx, msg jetstream.Msg) error) {
	c, err := e.js.CreateConsumer(context.Background(), e.stream, jetstream.ConsumerConfig{Durable: "w", AckPolicy: jetstream.AckExplicitPolicy})
	if err != nil {
		e.t.Fatal(err)
	}
	running, err := c.Consume(func(msg jetstream.Msg) {
		ctx := context.Background()
		claim := func(tx pgx.Tx) error {
			claimed, err := inbox.Claim(ctx, tx, msg)
			if err != nil || !claimed {
				return err
			}
			return handle(tx, msg)
		}
		var err error
		if sql == nil {
			if err = pgx.BeginFunc(ctx, e.db, claim); err != nil {
				err = inbox.Fail(ctx, e.db, msg, err)
			} else {
				err = msg.Ack()
			}
		} else if tx, begin := sql.BeginTx(ctx, nil); begin != nil {
			err = begin
		} else if err = claim(jetbox.SQL(tx)); err != nil {
			err = errors.Join(tx.Rollback(), inbox.Fail(ctx, jetbox.SQL(sql), msg, err))
		} else {
			err = errors.Join(tx.Commit(), msg.Ack())
		}
		if err != nil {
			e.t.Error(err)
		}
	})
	if err != nil {
		e.t.Fatal(err)
	}
	e.t.Cleanup(func() { running.Stop(); <-running.Closed() })
}

func TestClaim_AndFailMakeAConsumerThatIsNoWorker(t *testing.T) {
	t.Parallel()
	t.Run("pgx", func(t *testing.T) {
		t.Parallel()
		e := newEnv(t)
		testOwnConsumer(e, nil)
	})
	t.Run("database/sql", func(t *testing.T) {
		t.Parallel()
		e := newEnv(t)
		db := stdlib.OpenDBFromPool(e.db)
		t.Cleanup(func() { _ = db.Close() })
		testOwnConsumer(e, db)
	})
}

func testOwnConsumer(e *env, db *sql.DB) {
	e.t.Helper()
	id := e.publish("good", `1`)
	e.publish("good", `1`, replayed(id, 7))
	e.publish("slow", `1`)
	bad := e.publish("bad", `{"n": 1}`, withKey("k"))
	slow := false
	e.ownConsumer(db, func(tx pgx.Tx, msg jetstream.Msg) error {
		switch {
		case msg.Subject() == e.subject("bad"):
			return inbox.Permanent(errors.New("no such order"))
		case msg.Subject() == e.subject("slow") && !slow:
			slow = true
			return inbox.RetryAfter(0, errors.New("not yet"))
		}
		_, err := tx.Exec(context.Background(), effectSQL, msg.Headers().Get(wire.MessageIDHeader), "")
		return errors.Join(err, inbox.SetResult(context.Background(), tx, msg, "shipped"))
	})
	e.eventuallySettled()
	e.wantEffects(2)
	e.wantCount(2, "results", `SELECT count(*) FROM jetbox.inbox WHERE result::text = '"shipped"'`)
	e.wantCount(0, "failed attempts", `SELECT count(*) FROM jetbox.failed_attempt`)
	if l := e.letter(bad); l.Reason != "attempt 1 of 1 failed: no such order" || l.Attempts != 1 || l.Consumer != "w" {
		e.t.Errorf("letter = %+v", l)
	}
}
