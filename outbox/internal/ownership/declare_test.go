package ownership

import (
	"errors"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/outbox/internal/declared"
	"github.com/jetboxhq/jetbox/outbox/internal/relaytest"
)

func TestMain(m *testing.M) { testenv.Main(m) }

func TestDeclare_BeginsWithTheOldestPositionOfAllStreams(t *testing.T) {
	t.Parallel()
	conn := relaytest.Connect(t, testenv.Database(t))
	for _, sql := range []string{
		`INSERT INTO jetbox.relay_stream VALUES ('A', '^a$'), ('B', '^b$')`,
		`INSERT INTO jetbox.relay_batch (stream, seq, epoch, snap, n) VALUES ('A', 1, 0, '900:900:', 1)`, // B has published nothing
	} {
		if _, err := conn.Exec(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
	}
	list := declared.New([]jetstream.StreamConfig{
		{Name: "A", Subjects: []string{"a"}}, {Name: "B", Subjects: []string{"b"}}, {Name: "C", Subjects: []string{"c"}},
	})
	if err := pgx.BeginFunc(t.Context(), conn, func(tx pgx.Tx) error { return Declare(t.Context(), tx, list, 0) }); err != nil {
		t.Fatal(err)
	}
	var streams int
	if err := conn.QueryRow(t.Context(), `SELECT count(*) FROM jetbox.relay_position WHERE snap::text = '1:1:'`).Scan(&streams); err != nil {
		t.Fatal(err)
	}
	if streams != 3 {
		t.Errorf("%d streams begin where B stands, want 3", streams)
	}
}

// The consumers of an event stream must not be treated as consumers of a new work queue. Otherwise a service would treat
// messages that the queue's workers have finished as its own, and would skip events that another service has processed.
func TestNoteKind_KeepsConsumersOfEventsApartFromANewWorkQueue(t *testing.T) {
	t.Parallel()
	conn := relaytest.Connect(t, testenv.Database(t))
	events, jobs := jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events"}}, jetstream.StreamConfig{
		Name: "JOBS", Subjects: []string{"jobs"}, Retention: jetstream.WorkQueuePolicy,
	}
	declare := func(list ...jetstream.StreamConfig) {
		t.Helper()
		err := pgx.BeginFunc(t.Context(), conn, func(tx pgx.Tx) error { return Declare(t.Context(), tx, declared.New(list), 0) })
		for _, s := range list {
			err = errors.Join(err, NoteKind(t.Context(), conn, s))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	see := func(stream, name string) {
		t.Helper()
		if _, err := conn.Exec(t.Context(), `SELECT jetbox.see_consumer($1, $2)`, stream, name); err != nil {
			t.Fatal(err)
		}
	}
	declare(events)
	see("EVENTS", "billing")
	declare(events, jobs)
	see("JOBS", "worker")
	see("JOBS", "renamed")
	for name, want := range map[string]string{"billing": "{billing}", "worker": "{renamed,worker}"} {
		var same string
		if err := conn.QueryRow(t.Context(), `SELECT jetbox.same_queue($1)::text`, name).Scan(&same); err != nil || same != want {
			t.Errorf("%s shares messages with %s, %v, want %s", name, same, err, want)
		}
	}
}

// After a restore, for example, a worker can receive messages when the relay has called Declare but has not yet called
// NoteKind.
func TestDeclare_KeepsAMessageFinishedForTheConsumerOfARenamedWorkQueue(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	id := testenv.Value[string](t, db, `INSERT INTO jetbox.inbox (message_id, consumer, day, subject)
		SELECT id, 'old', jetbox.inbox_day(id), 'jobs.a' FROM gen_random_uuid() id RETURNING message_id::text`)
	renamed := declared.New([]jetstream.StreamConfig{{Name: "RENAMED", Subjects: []string{"jobs.>"}, Retention: jetstream.WorkQueuePolicy}})
	if err := pgx.BeginFunc(t.Context(), db, func(tx pgx.Tx) error { return Declare(t.Context(), tx, renamed, 0) }); err != nil {
		t.Fatal(err)
	}
	if !testenv.Value[bool](t, db, `SELECT EXISTS (SELECT FROM jetbox.ends(ARRAY[$1::uuid], '{new}'))`, id) {
		t.Error("the new consumer would run a message that the old one has finished")
	}
}
