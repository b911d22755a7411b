package repair

import (
	"log/slog"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/internal/nats/streams"
	"github.com/jetboxhq/jetbox/outbox/internal/metrics"
	"github.com/jetboxhq/jetbox/outbox/internal/relaytest"
)

// queueLab is a work queue without a relay. The test writes what the relay and the workers would.
type queueLab struct {
	t      *testing.T
	db     *pgxpool.Pool
	finder Stragglers
	stream jetstream.Stream
	name   string
	prefix string // the prefix of the stream's subjects, including the dot
}

func newQueueLab(t *testing.T) *queueLab {
	cfg := testenv.Stream(t, jetstream.StreamConfig{Retention: jetstream.WorkQueuePolicy})
	js, err := jetstream.New(testenv.NATS(t))
	if err != nil {
		t.Fatal(err)
	}
	l := &queueLab{t: t, db: testenv.Database(t), name: cfg.Name, prefix: cfg.Subjects[0][:len(cfg.Subjects[0])-1]}
	l.finder = Stragglers{Conn: relaytest.Connect(t, l.db), JS: js, Log: slog.New(slog.DiscardHandler), Metrics: metrics.New()}
	if l.stream, err = js.Stream(t.Context(), cfg.Name); err != nil {
		t.Fatal(err)
	}
	testenv.Exec(t, l.db, `INSERT INTO jetbox.relay_stream (name, takes, queue) VALUES ($1, '^(?!(other[.].+)$)', true)`, l.name)
	return l
}

// publish enqueues one message and publishes it in a batch of its own. The timestamp in the message's ID is backdated by
// age.
func (l *queueLab) publish(subject, age string) {
	l.t.Helper()
	testenv.Exec(l.t, l.db, `INSERT INTO jetbox.outbox (message_id, subject, payload) VALUES (jetbox.uuidv7_at(now() - $2::text::interval), $1, '1')`, l.prefix+subject, age)
	ack, err := l.finder.JS.Publish(l.t.Context(), l.prefix+subject, nil)
	if err != nil {
		l.t.Fatal(err)
	}
	testenv.Exec(l.t, l.db, `INSERT INTO jetbox.relay_batch (stream, seq, epoch, snap, n, first_id, last_id, stream_created, stream_seq)
		VALUES ($1, $2, 1, pg_current_snapshot(), 1, $2, $2, $3, $2)`, l.name, int64(ack.Sequence), streams.Incarnation(l.stream.CachedInfo()).UnixNano())
}

func (l *queueLab) wantStragglers(want ...int64) {
	l.t.Helper()
	found, err := l.finder.Find(l.t.Context(), 0, 0, 100)
	if err != nil {
		l.t.Fatal(err)
	}
	var got []int64
	for _, s := range found {
		got = append(got, s.ID)
	}
	if slices.Sort(got); !slices.Equal(got, want) {
		l.t.Errorf("the stragglers are rows %v, want %v", got, want)
	}
}

func TestStragglers_AreTheMessagesThatOnlyTheStreamWouldStillHave(t *testing.T) {
	t.Parallel()
	const (
		consumer = `INSERT INTO jetbox.consumer (stream, name, confirmed) SELECT name, 'w', 0 FROM jetbox.relay_stream;`
		settled  = `UPDATE jetbox.relay_stream SET settled = 1;`
		compared = `UPDATE jetbox.consumer SET confirmed = 1;`
		rewound  = `INSERT INTO jetbox.relay_batch (stream, seq, epoch, snap, n, rewound_to) SELECT name, 2, 1, '1:1:', 0, 0 FROM jetbox.relay_stream;`
		moved    = `INSERT INTO jetbox.relay_batch (stream, seq, epoch, snap, n, moved_xid)
			SELECT b.stream, 2, 1, b.snap, 0, o.xid FROM jetbox.relay_batch b, jetbox.outbox o;`
	)
	for name, tt := range map[string]struct {
		age, state string
		kept, dead bool
	}{
		"without a consumer":            {age: "0", state: `SELECT`, kept: true},
		"not yet processed":             {age: "0", state: consumer, kept: true},
		"purged and not yet compared":   {age: "0", state: consumer + settled, kept: true},
		"compared but still there":      {age: "0", state: consumer + compared, kept: true},
		"of another consumer's subject": {age: "0", state: consumer + compared + `UPDATE jetbox.consumer SET filters = '{x.y}'`, kept: true},
		"lost after it was compared":    {age: "0", state: consumer + settled + compared + rewound, kept: true},
		"moved to the stream since":     {age: "0", state: consumer + settled + compared + moved, kept: true},
		"gone and compared":             {age: "0", state: consumer + settled + compared},
		"taken by an unknown program":   {age: "0", state: settled},
		"not on a work queue":           {age: "0", state: `UPDATE jetbox.relay_stream SET queue = false`},
		"done": {age: "0", state: consumer + `INSERT INTO jetbox.inbox (message_id, consumer, day, subject)
			SELECT message_id, 'w', jetbox.inbox_day(message_id), subject FROM jetbox.outbox`},
		"waiting in Postgres": {age: "0", state: consumer + `INSERT INTO jetbox.waiting (id, message_id, pattern, line, subject)
			SELECT id, message_id, '', '', subject FROM jetbox.outbox`},
		"too old, without a consumer":         {age: "30 days", state: `SELECT`, dead: true},
		"too old, and left to its worker":     {age: "30 days", state: consumer, kept: true},
		"finished and forgotten by the inbox": {age: "30 days", state: consumer + compared},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := newQueueLab(t)
			l.publish("a", tt.age)
			testenv.Exec(t, l.db, tt.state)
			if tt.kept {
				l.wantStragglers(1)
			} else {
				l.wantStragglers()
			}
			if dead := testenv.Value[bool](t, l.db, `SELECT EXISTS (SELECT FROM jetbox.dead_letter WHERE payload::text = '1')`); dead != tt.dead {
				t.Errorf("the message is a dead letter: %v, want %v", dead, tt.dead)
			}
		})
	}
}

// The first message has no consumer and stays in the stream, so the stream's first sequence does not show which later
// messages are finished.
func TestStragglers_LeaveOutWhatAConsumerWithoutAnInboxHasReceived(t *testing.T) {
	t.Parallel()
	l := newQueueLab(t)
	for _, subject := range []string{"stuck", "theirs", "theirs", "theirs"} {
		l.publish(subject, "0")
	}
	c, err := l.stream.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "theirs", FilterSubject: l.prefix + "theirs"})
	if err != nil {
		t.Fatal(err)
	}
	l.wantStragglers(1, 2, 3, 4)
	for range 2 {
		if _, err := c.Next(); err != nil {
			t.Fatal(err)
		}
	}
	l.wantStragglers(1, 4)
}
