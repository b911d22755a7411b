package integration_test

import (
	"errors"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/database"
	"github.com/jetboxhq/jetbox/internal/host/process"
	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

const beginSQL = `
CREATE TABLE app.begun (message_id uuid, key text, n int, attempt int);
CREATE TABLE app.answered (key text, n int);
CREATE FUNCTION app.begin(m jetbox.message) RETURNS void LANGUAGE sql AS $$
	INSERT INTO app.begun VALUES (m.message_id, m.key, (m.payload->>'n')::int, m.attempt) $$;
CREATE TABLE app.followed (key text, answer text);
CREATE FUNCTION app.follow(m jetbox.message) RETURNS void LANGUAGE sql AS $$
	INSERT INTO app.followed VALUES (m.key, m.payload #>> '{}') $$`

// newBeginner returns a lab whose messages are ordered by key and wait for an answer.
func newBeginner(t *testing.T, handler string) *lab {
	t.Helper()
	l := newLab(t)
	l.exec(beginSQL)
	l.write(`
relay: {lease: 1s}
streams: [{name: ` + l.stream + `, subjects: ["` + l.prefix + `.>"]}]
worker:
  stream: ` + l.stream + `
  consumer: w
  ack_wait: 2s
  retry_delay: 100ms
  handlers:
    - {subject: ` + l.prefix + `.step, sql: app.begin, answers: later, then: ` + l.prefix + `.next, ` + handler + `}
    - {subject: ` + l.prefix + `.next, sql: app.follow}
`)
	return l
}

// answer picks one message that is waiting for an answer, and answers it twice. It returns false if no message is
// waiting.
func (l *lab) answer() bool {
	l.t.Helper()
	var id uuid.UUID
	var key string
	var n int
	err := l.db.QueryRow(l.t.Context(), `SELECT b.message_id, b.key, n FROM app.begun b JOIN jetbox.awaited USING (message_id) ORDER BY random() LIMIT 1`).Scan(&id, &key, &n)
	if errors.Is(err, pgx.ErrNoRows) {
		return false
	}
	if err != nil {
		l.t.Fatal(err)
	}
	for range 2 {
		err := pgx.BeginFunc(l.t.Context(), l.db, func(tx pgx.Tx) error {
			if _, err := tx.Exec(l.t.Context(), `INSERT INTO app.answered VALUES ($1, $2)`, key, n); err != nil {
				return err
			}
			_, err := tx.Exec(l.t.Context(), `SELECT jetbox.answer($1, '"yes"')`, id)
			return err
		})
		if err != nil && database.Code(err) != "JB002" {
			l.t.Fatalf("answer: %v", err)
		}
	}
	return true
}

func TestAnswers_CountOnceAndInOrderWhileProcessesDie(t *testing.T) {
	t.Parallel()
	l := newBeginner(t, "timeout: 1h")
	l.exec(`INSERT INTO jetbox.subject (pattern, ordered, at_once) VALUES ($1, true, 3)`, l.prefix+".step")
	daemons := []*process.Process{l.start("relay", "relay", testenv.NATSURL(t)), l.start("worker", "worker", testenv.NATSURL(t))}
	l.enqueueSteps(5, 6)
	for done, idle := 0, time.Now(); done < 30; {
		if !l.answer() {
			if time.Since(idle) > time.Minute {
				t.Fatalf("%d of 30 messages were answered, and no other one waits for its answer", done)
			}
			time.Sleep(10 * time.Millisecond)
			continue
		}
		if n := l.count(`SELECT count(*) FROM jetbox.awaited`); n > 3 {
			t.Errorf("%d messages wait for an answer, and three may be at work", n)
		}
		if done, idle = done+1, time.Now(); done%5 == 0 {
			if err := daemons[done/5%2].Kill(); err != nil {
				t.Fatal(err)
			}
			if err := daemons[done/5%2].Start(); err != nil {
				t.Fatal(err)
			}
		}
	}
	l.eventually(30, `SELECT count(*) FROM app.followed WHERE key IS NOT NULL AND answer = 'yes'`)
	for what, sql := range map[string]string{
		"messages that have begun": `SELECT count(*) FROM app.begun`,
		"answers":                  `SELECT count(*) FROM app.answered`,
		"different answers":        `SELECT count(DISTINCT (key, n)) FROM app.answered`,
		"results":                  `SELECT count(*) FROM jetbox.inbox WHERE result::text = '"yes"'`,
		"messages that began after the one before them": `SELECT count(*) FROM (
			SELECT n = row_number() OVER (PARTITION BY key ORDER BY ctid) - 1 AS fits FROM app.begun) b WHERE fits`,
	} {
		if got := l.count(sql); got != 30 {
			t.Errorf("%s: %d, want 30", what, got)
		}
	}
}

func TestAnswers_AMessageWithoutOneIsTriedAgainAndThenDead(t *testing.T) {
	t.Parallel()
	l := newBeginner(t, "timeout: 200ms, max_attempts: 2")
	l.start("relay", "relay", testenv.NATSURL(t))
	l.start("worker", "worker", testenv.NATSURL(t))
	l.enqueueSteps(1, 1)
	l.eventually(1, `SELECT count(*) FROM jetbox.dead_letter WHERE attempts = 2 AND reason LIKE '%no answer arrived within 00:00:00.2'`)
	if got := l.count(`SELECT count(*) FROM app.begun`); got != 2 {
		t.Errorf("the handler has begun %d times, want 2", got)
	}
	l.eventually(0, `SELECT count(*) FROM jetbox.waiting`)
}

func TestAnswers_AFinalFailureMakesADeadLetterAtOnce(t *testing.T) {
	t.Parallel()
	l := newBeginner(t, "timeout: 1h")
	l.start("relay", "relay", testenv.NATSURL(t))
	l.start("worker", "worker", testenv.NATSURL(t))
	l.enqueueSteps(1, 1)
	l.eventually(1, `SELECT count(*) FROM jetbox.awaited`)
	l.exec(`SELECT jetbox.answer_failed(message_id, 'the card was declined', final => true) FROM jetbox.awaited`)
	l.eventually(1, `SELECT count(*) FROM jetbox.dead_letter WHERE reason LIKE '%the card was declined'`)
	if got := l.count(`SELECT count(*) FROM app.begun`); got != 1 {
		t.Errorf("the handler has begun %d times, want 1", got)
	}
}
