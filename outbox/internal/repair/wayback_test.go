package repair_test

import (
	"slices"
	"testing"

	"github.com/google/uuid"

	"github.com/jetboxhq/jetbox/internal/lab/testenv"
	"github.com/jetboxhq/jetbox/outbox/internal/records"
	"github.com/jetboxhq/jetbox/outbox/internal/relaytest"
	"github.com/jetboxhq/jetbox/outbox/internal/repair"
)

func TestWayBack_PublishesOneRowOfEachUnfinishedMessage(t *testing.T) {
	t.Parallel()
	const (
		row  = `INSERT INTO jetbox.outbox (message_id, subject, payload) VALUES ($1, 'a', '1')`
		turn = `INSERT INTO jetbox.outbox (message_id, subject, payload, turn) VALUES ($1, 'a', '1', gen_random_uuid())`
		hold = `INSERT INTO jetbox.waiting (id, message_id, pattern, line, subject, due_at) VALUES (1, $1, 'a', 'k', 'a', now())`
		give = `UPDATE jetbox.waiting SET turn_at = now() WHERE message_id = $1`
		fail = `UPDATE jetbox.waiting SET turn_at = NULL WHERE message_id = $1`
		done = `INSERT INTO jetbox.inbox (message_id, consumer, day, subject) VALUES ($1, 'w', jetbox.inbox_day($1), 'a')`

		redrive = `INSERT INTO jetbox.operator_action (actor, action, message_id) VALUES ('test', 'redrive', $1)`
		retry   = `INSERT INTO jetbox.operator_action (actor, action, message_id) VALUES ('test', 'try now', $1)`
	)
	for name, tt := range map[string]struct {
		history []string
		want    []int64 // the ids of the expected rows
	}{
		"unfinished":                     {[]string{row}, []int64{1}},
		"done":                           {[]string{row, done}, nil},
		"waiting for its turn":           {[]string{row, hold}, nil},
		"has its turn":                   {[]string{row, hold, give, turn}, []int64{2}},
		"waiting for its second attempt": {[]string{row, hold, give, turn, fail}, nil},
		"has its second turn":            {[]string{row, hold, give, turn, fail, give, turn}, []int64{3}},
		"redriven":                       {[]string{row, redrive, row}, []int64{2}},
		"retried by an operator":         {[]string{row, retry, row}, []int64{2}},
		"retried while it has its turn":  {[]string{row, hold, give, turn, retry}, []int64{2}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db := testenv.Database(t)
			id := uuid.Must(uuid.NewV7())
			for _, sql := range tt.history {
				testenv.Exec(t, db, sql, id)
			}
			b := &records.Batch{}
			for _, n := range testenv.Value[[]int64](t, db, `SELECT array_agg(id ORDER BY id) FROM jetbox.outbox`) {
				b.Rows = append(b.Rows, records.Row{ID: n, MessageID: id, Subject: "a"})
			}
			w := repair.NewWayBack(records.Position{Snap: "1:1:"}, "100:100:")
			w.Conn = relaytest.Connect(t, db)
			if err := w.LeaveOut(t.Context(), b); err != nil {
				t.Fatal(err)
			}
			var got []int64
			for _, r := range b.Rows {
				got = append(got, r.ID)
			}
			if !slices.Equal(got, tt.want) {
				t.Errorf("rows %v are published again, want %v", got, tt.want)
			}
		})
	}
}
