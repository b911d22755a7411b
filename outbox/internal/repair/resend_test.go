package repair

import (
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
)

func TestJoinPolls_LeavesOtherEntriesApart(t *testing.T) {
	t.Parallel()
	s := settled{stream: &jetstream.StreamInfo{Config: jetstream.StreamConfig{MaxAge: time.Hour}}}
	first, second := entry{Seq: 1, First: 5, Last: 5}, entry{Seq: 2, First: 6, Last: 6}
	for name, entries := range map[string][]entry{
		"a rewind or a move": {first, {Seq: 2}},
		"a window":           {first, {Seq: 2, First: 6, Last: 6, InWindow: true}},
		"a late commit":      {first, {Seq: 2, First: 4, Last: 6}},
		"a large poll":       {first, {Seq: 2, First: 6, Last: 6 + maxJoinedIDs}},
		"a skipped row":      {first, {Seq: 3, First: 6, Last: 6}},
		"a pruned ledger":    {{Seq: 1, First: 5, Last: 5, AfterGap: true}, second},
		"expired messages":   {{Seq: 1, First: 5, Last: 5, Age: time.Hour}, second},
	} {
		if got := joinPolls(entries, s); !slices.Equal(got, entries) {
			t.Errorf("%s: got %+v, want the entries unchanged", name, got)
		}
	}
}

func TestResend_FindsTheLostMessagesOfAllJoinedPolls(t *testing.T) {
	t.Parallel()
	db := testenv.Database(t)
	var entries []entry
	for seq := int64(1); seq <= 5; seq++ {
		id := testenv.Value[int64](t, db, `INSERT INTO jetbox.outbox (subject, payload) VALUES ('a', to_json($1::int)) RETURNING id`, seq)
		testenv.Exec(t, db, `INSERT INTO jetbox.relay_batch (stream, seq, epoch, snap, n, first_id, last_id)
			VALUES ('S', $1, 1, pg_current_snapshot(), 1, $2, $2)`, seq, id)
		entries = append(entries, entry{Seq: seq, First: id, Last: id})
	}
	s := settled{stream: &jetstream.StreamInfo{Config: jetstream.StreamConfig{Subjects: []string{"a"}}}}
	joined := joinPolls(entries[1:4], s)
	if len(joined) != 1 {
		t.Fatalf("got %+v, want one entry", joined)
	}
	err := pgx.BeginFunc(t.Context(), db, func(tx pgx.Tx) error {
		_, err := resend(t.Context(), tx, confirmed{Stream: "S", Name: "w"}, joined[0], s)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	if got := testenv.Value[string](t, db, `SELECT string_agg(payload::text, ' ' ORDER BY id) FROM jetbox.outbox WHERE resend`); got != "2 3 4" {
		t.Errorf("messages %s were enqueued again, want 2 3 4", got)
	}
}
